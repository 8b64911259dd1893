//! `vaultdb completions` and `vaultdb man`: both are generated from the definition of the command line.

use std::fs;
use std::path::Path;

use clap_complete::Shell;

use crate::failure::Failure;
use crate::input_file::locate;

pub fn completions(mut root: clap::Command, shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "vaultdb", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// Writes `vaultdb.1`, and a page such as `vaultdb-backup-save.1` for each command.
pub fn write_man_pages(root: clap::Command, dir: &Path) -> Result<(), Failure> {
    // Unlike the data of a node, they are for all users.
    rustix::process::umask(rustix::fs::Mode::WGRP | rustix::fs::Mode::WOTH);
    let written = locate(dir)
        .and_then(|dir| fs::create_dir_all(&dir).and_then(|()| clap_mangen::generate_to(root, &dir)));
    written.map_err(|error| Failure::Other(format!("cannot write to {}: {error}", dir.display())))
}
