//! The memory and the disk that this process may use.

use std::path::Path;

/// Assumed where the system does not tell.
const FALLBACK_BYTES: u64 = 2 << 30;

/// The machine's memory, or the lowest limit of this process's control groups.
pub fn memory_bytes() -> u64 {
    lowest_limit(|path| std::fs::read_to_string(path).ok()).unwrap_or(FALLBACK_BYTES)
}

/// The size of the file system that holds this directory, or will hold it.
pub fn disk_bytes(dir: &Path) -> Option<u64> {
    let dir = std::path::absolute(dir).ok()?;
    let disk = dir
        .ancestors()
        .find_map(|it| rustix::fs::statvfs(it).ok())?;
    Some(disk.f_blocks.saturating_mul(disk.f_frsize)).filter(|bytes| *bytes > 0)
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
        let kib = text.split_once("MemTotal:")?.1.split_whitespace().next()?;
        kib.parse::<u64>().ok()?.checked_mul(1_024)
    });
    let mut limits = Vec::from_iter(machine);
    for line in read(Path::new("/proc/self/cgroup"))
        .unwrap_or_default()
        .lines()
    {
        let (root, file, group) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("/sys/fs/cgroup", "memory.max", group),
            [_, controllers, group] if controllers.split(',').any(|it| it == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", group)
            }
            _ => continue,
        };
        // A parent's limit applies too, and a container may see its own group as the root.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let text = read(&Path::new(root).join(group).join(file));
            limits.extend(text.and_then(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_the_control_groups_applies() {
        for (groups, expected) in [
            ("0::/free", 8_192),
            ("0::/pod/node", 2_000),
            ("3:cpu:/\n4:memory:/docker/1", 3_000),
            ("4:cpu,memory:/", 3_000),
        ] {
            let read = |path: &Path| {
                Some(String::from(match path.to_str()? {
                    "/proc/meminfo" => "MemTotal:     8 kB\nMemFree: 1 kB\n",
                    "/proc/self/cgroup" => groups,
                    "/sys/fs/cgroup/pod/node/memory.max" => "max\n",
                    "/sys/fs/cgroup/pod/memory.max" => "2000\n",
                    "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "3000\n",
                    _ => return None,
                }))
            };
            assert_eq!(lowest_limit(read), Some(expected));
        }
    }
}
