//! The lines of history of one cluster (ADR 41). Each has a folder: the cluster's id for the first, then that id with `.2`, `.3` and so on.

/// The id of the cluster, as it is inside the objects of this folder.
pub fn cluster_of(folder: &str) -> &str {
    split(folder).0
}

/// The number of the line, from 1.
pub fn line_of(folder: &str) -> u32 {
    split(folder).1
}

pub(crate) fn folder_of(cluster_id: &str, line: u32) -> String {
    match line {
        ..=1 => cluster_id.to_owned(),
        _ => format!("{cluster_id}.{line}"),
    }
}

/// The lines of a cluster among these folders, in ascending order.
pub(crate) fn lines_among(folders: &[String], cluster_id: &str) -> Vec<u32> {
    let own = folders.iter().filter(|folder| cluster_of(folder) == cluster_id);
    let mut lines: Vec<_> = own.map(|folder| line_of(folder)).collect();
    lines.sort_unstable();
    lines
}

fn split(folder: &str) -> (&str, u32) {
    let numbered = folder.split_once('.').and_then(|(id, line)| Some((id, line.parse().ok()?)));
    numbered.filter(|(id, line)| *line < u32::MAX && folder_of(id, *line) == folder).unwrap_or((folder, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_has_exactly_one_name() {
        let folders = ["c.10", "c", "c.2", "d.3", "c.1", "c.0", "c.02", "c.+3", "c.old", "c.4294967295"];
        assert_eq!(lines_among(&folders.map(String::from), "c"), [1, 2, 10]);
    }
}
