//! What guard knows about common databases.

#[derive(Debug, PartialEq, Eq)]
pub struct Preset {
    pub name: &'static str,
    /// The last parts of the images' names.
    pub images: &'static [&'static str],
    /// Where the server listens by default.
    pub port: u16,
    /// The server's programs.
    pub servers: &'static [&'static str],
    /// Where the images keep their data. The first that lies in a volume counts.
    pub folders: &'static [&'static str],
    /// The server's options that move the data.
    pub folder_options: &'static [&'static str],
    /// The variables through which the images set options of the server. The audit reads them, so they stay public.
    pub variables: &'static [(&'static str, Variable)],
    /// The variables that give the server a login. Each also has a form that ends in `_FILE`.
    pub passwords: &'static [&'static str],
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

/// What an image does with a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    /// It names the data folder.
    Folder,
    /// It names the folder of the write-ahead log.
    LogFolder,
    /// It is the value of this option.
    Option(&'static str),
    /// Its words are options of the server, if the image's name or the command contains this text.
    Options(&'static str),
}

/// An option of the server, with dashes in place of underscores.
#[derive(Debug, PartialEq, Eq)]
pub struct Syncing {
    pub option: &'static str,
    pub default: &'static str,
    pub safe: &'static [&'static str],
}

pub static ALL: [&Preset; 4] = [&POSTGRES, &MYSQL, &REDIS, &MONGODB];

pub static POSTGRES: Preset = Preset {
    name: "postgres",
    port: 5432,
    images: &[
        "postgres",
        "postgresql",
        "postgis",
        "pgvector",
        "timescaledb",
    ],
    servers: &["postgres", "scripts/postgresql/run.sh"],
    folders: &["/var/lib/postgresql/data", "/bitnami/postgresql"],
    variables: &[
        ("PGDATA", Variable::Folder),
        ("POSTGRES_INITDB_WALDIR", Variable::LogFolder),
        ("POSTGRES_HOST_AUTH_METHOD", Variable::Option("auth-method")),
        ("POSTGRES_INITDB_ARGS", Variable::Options("")),
        ("POSTGRES_EXTRA_FLAGS", Variable::Options("")),
        ("POSTGRESQL_EXTRA_FLAGS", Variable::Options("")),
        ("POSTGRESQL_INITDB_ARGS", Variable::Options("")),
        ("POSTGRESQL_FSYNC", Variable::Option("fsync")),
        (
            "POSTGRESQL_SYNCHRONOUS_COMMIT_MODE",
            Variable::Option("synchronous-commit"),
        ),
    ],
    passwords: &["POSTGRES_PASSWORD", "POSTGRESQL_PASSWORD"],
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
    port: 3306,
    images: &["mysql", "mysql-server", "mariadb"],
    servers: &[
        "mysqld",
        "mariadbd",
        "scripts/mysql/run.sh",
        "scripts/mariadb/run.sh",
    ],
    folders: &[
        "/var/lib/mysql",
        "/bitnami/mysql",
        "/bitnami/mariadb",
        "/config/databases",
    ],
    variables: &[
        ("MYSQL_EXTRA_FLAGS", Variable::Options("")),
        ("MARIADB_EXTRA_FLAGS", Variable::Options("")),
    ],
    passwords: &[
        "MYSQL_ROOT_PASSWORD",
        "MYSQL_RANDOM_ROOT_PASSWORD",
        "MARIADB_ROOT_PASSWORD",
        "MARIADB_ROOT_PASSWORD_HASH",
        "MARIADB_RANDOM_ROOT_PASSWORD",
    ],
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
    port: 6379,
    images: &["redis", "valkey"],
    // Bitnami's `run.sh` passes its arguments to the server.
    servers: &[
        "redis-server",
        "valkey-server",
        "scripts/redis/run.sh",
        "scripts/valkey/run.sh",
    ],
    folders: &["/data", "/bitnami/redis/data", "/bitnami/valkey/data"],
    variables: &[
        ("REDIS_ARGS", Variable::Options("redis-stack")),
        ("REDIS_EXTRA_FLAGS", Variable::Options("bitnami")),
        ("VALKEY_EXTRA_FLAGS", Variable::Options("")),
    ],
    passwords: &[],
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

pub static MONGODB: Preset = Preset {
    name: "mongodb",
    port: 27017,
    images: &[
        "mongo",
        "mongodb",
        "mongodb-community-server",
        "mongodb-enterprise-server",
        "percona-server-mongodb",
    ],
    servers: &["mongod", "scripts/mongodb/run.sh"],
    folders: &["/data/db", "/bitnami/mongodb"],
    variables: &[("MONGODB_EXTRA_FLAGS", Variable::Options("bitnami"))],
    passwords: &[
        "MONGO_INITDB_ROOT_PASSWORD",
        "MONGODB_INITDB_ROOT_PASSWORD",
        "MONGODB_ROOT_PASSWORD",
    ],
    folder_options: &["--dbpath"],
    lock_files: &[],
    has_fragile_first_start: false,
    may_commit_on_fsync: false,
    // No option makes the server wait for its journal. Each client decides that.
    syncing: &[],
    advice: "Give every client `journal=true` in its connection string, and then add `unsafe: [unsynced-mongodb]` to x-synod",
};

/// Finds a preset by its name, or by the last part of an image's name.
pub fn named(name: &str) -> Option<&'static Preset> {
    ALL.into_iter().find(|it| it.images.contains(&name))
}

/// With its log on, Redis ignores its dump, and would start empty. A log may begin with a dump, so this script renames
/// the dump if there is no log yet. Its arguments are the dump, the log, the manifest that replaces the log in Redis 7,
/// and the image's entrypoint. It also gives the log and its folder to the server's user, because Redis 8's image no
/// longer does that once the folder has such a log. Measured files contain this text.
pub const KEEP_DUMP: &str = r#"[ ! -e "$1" ] || [ -e "$2" ] || [ -e "$3" ] || mv "$1" "$2"; [ ! -e "$2" ] || chown redis "$2" "${2%/*}" 2>/dev/null || :; shift 3; exec "$@""#;
/// The script in the files of release 0.6.0.
const KEEP_DUMP_0_6: &str =
    r#"[ ! -e "$1" ] || [ -e "$2" ] || [ -e "$3" ] || mv "$1" "$2"; shift 3; exec "$@""#;

/// Whether a word of a measured file is [`KEEP_DUMP`].
pub fn is_dump_script(word: &str) -> bool {
    crate::syntax::literal(word).is_some_and(|it| it == KEEP_DUMP || it == KEEP_DUMP_0_6)
}
