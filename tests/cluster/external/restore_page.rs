//! The commands printed in docs/operate/restore.md bring a cluster back for its old clients: in one shell, in a network namespace that has
//! their addresses.

use std::fs;
use std::time::Duration;

use crate::features::archive_commands::recipient;
use crate::support::frozen::KEY_FILE;
use crate::support::page::{can_isolate, can_walk, section, walk_isolated};
use crate::support::seaweedfs::SeaweedFs;
use crate::support::{can_run, Cluster, Plan};

/// Time limit for all commands.
const WALK_LIMIT: Duration = Duration::from_secs(300);
/// The cluster before the disaster, and its clients.
const SETUP: &str = include_str!("restore_page.sh");

/// The page's sections in the order in which an operator needs them, and what happens between them.
fn story() -> String {
    let of_page = |title| section("docs/operate/restore.md", title);
    let walk = |commands: &str| format!("\n<!-- walk -->\n```bash\n{commands}\n```\n");
    [
        of_page("A drill, or a single node"),
        walk("lose_all_machines"),
        of_page("Start the nodes"),
        of_page("Check"),
        walk("read_as_old_clients\n# => token: blue\n# => certificate: blue\n# => password: blue"),
        of_page("Turn the backup on again").replace("age1…", &recipient()),
        walk(
            "put_archived green\nvaultdb backup verify s3://my-bucket/vault --identity backup.key >verified",
        ),
    ]
    .concat()
}

#[test]
fn the_restore_page_works_to_the_letter() {
    if !can_isolate("the restore page") || !can_walk() || !can_run(&["python3"]) {
        return;
    }
    let Some(s3) = SeaweedFs::start() else { return };
    s3.create_bucket("my-bucket");
    // The script starts the nodes. This gives them a directory and a turn.
    let cluster = Cluster::prepare(&Plan::nodes(0));
    fs::copy(KEY_FILE, cluster.dir().join("backup.key")).unwrap();
    let own = [("RECIPIENT", recipient()), ("S3_SOCKET", s3.socket().display().to_string())];
    let exports =
        s3.variables().into_iter().chain(own).map(|(name, value)| format!("export {name}='{value}'\n"));
    walk_isolated(&cluster.dir(), &(exports.collect::<String>() + SETUP), &story(), WALK_LIMIT);
}
