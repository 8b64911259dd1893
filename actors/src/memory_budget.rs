//! How much memory the process may use: what the operator has set, else the limit of its control group, else that of the machine.

use serde::Serialize;

use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct MemoryBudget {
    #[serde(rename = "budget_bytes")]
    pub bytes: u64,
    pub source: MemorySource,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MemorySource {
    Setting,
    Cgroup,
    #[default]
    Machine,
}

impl MemorySource {
    pub fn as_str(self) -> &'static str {
        match self {
            MemorySource::Setting => "setting",
            MemorySource::Cgroup => "cgroup",
            MemorySource::Machine => "machine",
        }
    }
}

impl MemoryBudget {
    /// What the system allows this process. Reads files of the kernel.
    ///
    /// # Errors
    /// If the memory of the machine is unknown.
    pub fn of_system() -> io::Result<Self> {
        let machine = Self { bytes: machine_bytes()?, source: MemorySource::Machine };
        let limit = cgroup_limit(|file| std::fs::read_to_string(file).ok());
        let limit = limit.filter(|bytes| *bytes < machine.bytes);
        Ok(limit.map_or(machine, |bytes| Self { bytes, source: MemorySource::Cgroup }))
    }
}

fn machine_bytes() -> io::Result<u64> {
    if cfg!(target_os = "macos") {
        let output = std::process::Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output()?;
        return String::from_utf8_lossy(&output.stdout).trim().parse().map_err(io::Error::other);
    }
    read_kib("/proc/meminfo", "MemTotal:")
}

/// Finds a line `name   123 kB` and returns its value in bytes.
pub(crate) fn read_kib(path: &str, name: &str) -> io::Result<u64> {
    let text = std::fs::read_to_string(path)?;
    let kib = number_after(&text, name).ok_or_else(|| io::Error::other(format!("{path} has no {name}")))?;
    Ok(kib.saturating_mul(1024))
}

fn number_after(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// The lowest limit of the process's group and of the groups that contain it (cgroups(7)).
fn cgroup_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (groups, mounts) = (read("/proc/self/cgroup".as_ref())?, read("/proc/self/mountinfo".as_ref())?);
    // Above `memory.high` the kernel stalls the process. Version 1 also tells the limit of groups that a container cannot see.
    let files = [("memory.max", ""), ("memory.high", ""), ("memory.stat", "hierarchical_memory_limit ")];
    let directories = mounts.lines().filter_map(|mount| group_directories(mount, &groups)).flatten();
    let limits = directories
        .flat_map(|directory| files.map(|(file, name)| number_after(&read(&directory.join(file))?, name)));
    limits.flatten().min()
}

/// The process's group and its parents, if this line of `mountinfo` (proc(5)) has groups that can limit memory.
fn group_directories(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let has = |list: &str, controller| list.split(',').any(|other| other == controller);
    let (paths, filesystem) = mount.split_once(" - ")?;
    let controller = match filesystem.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => "",
        ["cgroup", _, options] if has(options, "memory") => "memory",
        _ => return None,
    };
    let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, own) = groups.find(|(controllers, _)| has(controllers, controller))?;
    let mut paths = paths.split(' ').skip(3);
    let (root, point) = (paths.next()?, Path::new(paths.next()?));
    // A container may see only a part of the groups.
    let own = Path::new(own).strip_prefix(root).unwrap_or(Path::new(""));
    Some(own.ancestors().map(|group| point.join(group)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_2: &str = "30 24 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let own = [("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
        cgroup_limit(|path| {
            own.iter().chain(files).find(|(name, _)| path == Path::new(name)).map(|(_, text)| (*text).into())
        })
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let mut files = vec![("/cg/pods/a/b/memory.max", "max\n"), ("/cg/other/memory.max", "1\n")];
        assert_eq!(limit("0::/pods/a/b\n", VERSION_2, &files), None);
        files.extend([("/cg/pods/a/memory.max", "900\n"), ("/cg/pods/memory.max", "700\n")]);
        assert_eq!(limit("0::/pods/a/b\n", VERSION_2, &files), Some(700));
        files.push(("/cg/pods/a/b/memory.high", "600\n"));
        assert_eq!(limit("0::/pods/a/b\n", VERSION_2, &files), Some(600));
    }

    #[test]
    fn a_container_sees_its_own_group_as_the_root() {
        assert_eq!(limit("0::/\n", VERSION_2, &[("/cg/memory.max", "500\n")]), Some(500));
        let mounts = "8 7 0:33 /docker/c /cg/cpu ro - cgroup cgroup rw,cpu\n\
                      9 7 0:36 /docker/c /cg/memory ro master:9 - cgroup cgroup rw,memory";
        let files = [
            ("/cg/memory/memory.stat", "cache 1\nhierarchical_memory_limit 400\n"),
            ("/cg/memory/inner/memory.stat", "cache 1\nhierarchical_memory_limit 300\n"),
        ];
        assert_eq!(limit("5:cpu:/docker/c/inner\n4:memory:/docker/c\n0::/\n", mounts, &files), Some(400));
        assert_eq!(limit("4:memory:/docker/c/inner\n", mounts, &files), Some(300));
    }
}
