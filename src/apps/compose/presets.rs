//! What guard knows about common databases.

#[derive(Debug, PartialEq, Eq)]
pub struct Preset {
    pub name: &'static str,
    /// The last parts of the images' names.
    pub images: &'static [&'static str],
    /// The server's programs.
    pub servers: &'static [&'static str],
    /// Where the images keep their data. The first that lies in a volume counts.
    pub folders: &'static [&'static str],
    /// The variable that moves the data.
    pub folder_variable: Option<&'static str>,
    /// The server's options that move it.
    pub folder_options: &'static [&'static str],
    /// Files that name a process of the previous copy, which guard has fenced.
    pub lock_files: &'static [&'static str],
    /// Whether the image's first start cannot go on after an interruption. These images listen on their network only
    /// once it is complete.
    pub has_fragile_first_start: bool,
    /// Whether its volume may commit only on a sync. That is wrong for a server that keeps any data without one.
    pub may_commit_on_fsync: bool,
    /// The options that decide whether the server syncs before it answers.
    pub syncing: &'static [Syncing],
    /// What to do if it does not.
    pub advice: &'static str,
}

/// An option of the server, with dashes in place of underscores.
#[derive(Debug, PartialEq, Eq)]
pub struct Syncing {
    pub option: &'static str,
    pub default: &'static str,
    pub safe: &'static [&'static str],
}

pub static ALL: [&Preset; 3] = [&POSTGRES, &MYSQL, &REDIS];

static POSTGRES: Preset = Preset {
    name: "postgres",
    images: &[
        "postgres",
        "postgresql",
        "postgis",
        "pgvector",
        "timescaledb",
    ],
    servers: &["postgres"],
    folders: &["/var/lib/postgresql/data", "/bitnami/postgresql"],
    folder_variable: Some("PGDATA"),
    folder_options: &["-D", "data_directory", "--data-directory"],
    lock_files: &["postmaster.pid"],
    has_fragile_first_start: true,
    may_commit_on_fsync: true,
    syncing: &[
        Syncing {
            option: "fsync",
            default: "on",
            safe: &["on", "true", "yes", "1"],
        },
        Syncing {
            option: "synchronous-commit",
            default: "on",
            safe: &[
                "on",
                "true",
                "yes",
                "1",
                "local",
                "remote_write",
                "remote_apply",
            ],
        },
    ],
    advice: "Leave fsync and synchronous_commit on",
};

static MYSQL: Preset = Preset {
    name: "mysql",
    images: &["mysql", "mysql-server", "mariadb"],
    servers: &["mysqld", "mariadbd"],
    folders: &[
        "/var/lib/mysql",
        "/bitnami/mysql",
        "/bitnami/mariadb",
        "/config/databases",
    ],
    folder_variable: None,
    folder_options: &["--datadir"],
    lock_files: &["mysql.sock.lock"],
    has_fragile_first_start: true,
    // MyISAM does not sync its tables.
    may_commit_on_fsync: false,
    syncing: &[Syncing {
        option: "innodb-flush-log-at-trx-commit",
        default: "1",
        safe: &["1", "3"],
    }],
    advice: "Leave innodb_flush_log_at_trx_commit at 1",
};

pub static REDIS: Preset = Preset {
    name: "redis",
    images: &["redis", "valkey"],
    // Bitnami's `run.sh` passes its arguments to the server.
    servers: &[
        "redis-server",
        "valkey-server",
        "scripts/redis/run.sh",
        "scripts/valkey/run.sh",
    ],
    folders: &["/data", "/bitnami/redis/data", "/bitnami/valkey/data"],
    folder_variable: None,
    folder_options: &["--dir"],
    lock_files: &[],
    has_fragile_first_start: false,
    may_commit_on_fsync: true,
    syncing: &[
        Syncing {
            option: "appendonly",
            default: "no",
            safe: &["yes"],
        },
        Syncing {
            option: "appendfsync",
            default: "everysec",
            safe: &["always"],
        },
        Syncing {
            option: "no-appendfsync-on-rewrite",
            default: "no",
            safe: &["no"],
        },
    ],
    advice: "Add `--appendonly yes --appendfsync always` to its command, and leave no-appendfsync-on-rewrite off",
};

/// Finds a preset by its name, or by the last part of an image's name.
pub fn named(name: &str) -> Option<&'static Preset> {
    ALL.into_iter().find(|it| it.images.contains(&name))
}

/// With its log on, Redis ignores its dump, and would start empty. A log may begin with a dump, so this script renames
/// the dump if there is no log yet. Its arguments are the dump, the log, the manifest that replaces the log in Redis 7,
/// and the image's entrypoint. Measured files contain this text.
pub const KEEP_DUMP: &str =
    r#"[ ! -e "$1" ] || [ -e "$2" ] || [ -e "$3" ] || mv "$1" "$2"; shift 3; exec "$@""#;
