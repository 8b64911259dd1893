//! The method `Snapshot`, in both formats.

use std::fs;

use tempfile::NamedTempFile;
use tonic::{Code, Status};
use vaultdb_etcd::proto::etcdserverpb::SnapshotResponse;
use vaultdb_etcd_data::Database;
use vaultdb_kv::backup::Piece;
use vaultdb_kv::users::{UserChange, ROOT};
use vaultdb_storage::BackupFile;

use crate::access::grants;
use crate::client::Client;
use crate::server::run;
use crate::users::admin;

async fn save(client: &Client) -> Result<NamedTempFile, Status> {
    let (mut blobs, mut bytes) = (client.stream("Maintenance/Snapshot", vec![()]).await?, Vec::new());
    while let Some(SnapshotResponse { blob, .. }) = blobs.message().await? {
        bytes.extend(blob);
    }
    assert_eq!(bytes.len() % 512, 32);
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, &bytes).unwrap();
    Ok(file)
}

#[test]
fn a_snapshot_is_a_backup_with_a_verified_padding() {
    run(
        |_| (),
        async |server| {
            server.set(&["a", "b"], 200_000);
            let file = save(&Client::connect(server).await).await.unwrap();
            assert_eq!(BackupFile::open(file.path()).unwrap().verify().unwrap().1.keys, 2);
            let mut bytes = fs::read(&file).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(&file, &bytes).unwrap();
            assert!(BackupFile::open(file.path()).unwrap().verify().is_err());
        },
    );
}

#[test]
fn a_snapshot_has_the_credentials_which_are_sealed_for_an_operator() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let operator =
                Client::connect(server).await.with("token", &server.token("job", grants("operator")));
            for (client, expected) in [(admin(server).await, " users, "), (operator, "sealed")] {
                let file = save(&client).await.unwrap();
                let (header, summary) = BackupFile::open(file.path()).unwrap().verify().unwrap();
                assert_eq!(header.omitted, None);
                assert!(summary.credentials.unwrap().contains(expected), "{expected}");
            }
        },
    );
}

#[test]
fn a_snapshot_in_the_format_of_etcd_has_the_users_and_is_then_only_for_admins() {
    run(
        |plan| (plan.secure, plan.options.snapshots_in_etcd_format) = (true, true),
        async |server| {
            let revision = server.set(&["a", "b", "c", "d"], 1_000_000);
            let operator =
                Client::connect(server).await.with("token", &server.token("job", grants("operator")));
            // A client that leaves gives the turn back.
            drop(operator.stream::<(), ()>("Maintenance/Snapshot", vec![()]).await.unwrap());
            save(&operator).await.unwrap();
            server.fake.change_users(UserChange::AddUser { name: ROOT.into(), password: None });
            server.fake.change_users(UserChange::GrantRole { user: ROOT.into(), role: ROOT.into() });
            assert_eq!(save(&operator).await.unwrap_err().code(), Code::PermissionDenied);

            let database = Database::open(save(&admin(server).await).await.unwrap().into_file()).unwrap();
            assert_eq!((database.revision as i64, database.is_auth_enabled), (revision, true));
            assert_eq!(database.credentials().unwrap().counts(), [0, 1, 0]);
            let keys = |piece| if let Ok(Piece::Block(records)) = piece { records.len() } else { 0 };
            assert_eq!(database.pieces(&std::env::temp_dir()).unwrap().map(keys).sum::<usize>(), 4);
        },
    );
}

#[test]
fn a_snapshot_without_a_temporary_file_says_why() {
    run(
        |plan| (plan.options.snapshots_in_etcd_format, plan.options.scratch_dir) = (true, "/dev/null".into()),
        async |server| {
            let refused = save(&Client::connect(server).await).await.unwrap_err();
            assert!(refused.message().contains("temporary file in /dev/null"), "{refused}");
        },
    );
}
