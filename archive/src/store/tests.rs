//! The habits of real object stores, over HTTP.

#![allow(clippy::unwrap_used)]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::iter;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::ServerConfig;
use vaultdb_client::tls::provider;

use super::archive::{Archive, Deletion};
use super::fake_s3::{FakeS3, Quirk, PAGE, SECRET_KEY};
use super::location::{Access, Location};
use super::reader::ObjectReader;
use super::transport::RetryPolicy;
use super::variables::Variables;
use super::writer::ObjectWriter;
use crate::encryption::{Identities, Recipients};
use crate::error::ArchiveError;
use crate::object::tests::full;
use crate::object::{Folder, Object};

const CLUSTER: &str = "c";
const MIB: usize = 1 << 20;

thread_local!(static TOLD: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) });

fn retry_policy(seconds: u64) -> Option<RetryPolicy> {
    let tell = |line: &str| TOLD.with_borrow_mut(|told| told.push(line.into()));
    Some(RetryPolicy { time_max: Duration::from_secs(seconds), tell })
}

fn open(
    s3: &FakeS3,
    retry_policy: Option<RetryPolicy>,
    more: &[(&str, &str)],
) -> Result<Archive, ArchiveError> {
    // A proxy that is never used replaces that of the machine.
    let variables = [
        ("AWS_ACCESS_KEY_ID", "a"),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_ENDPOINT_URL", &s3.url),
        ("AWS_PROXY_URL", &s3.url),
        ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
    ];
    let variables = variables.iter().chain(more).map(|&(name, value)| (name.into(), value.into()));
    let variables = Variables::new(BTreeMap::from_iter(variables).into_iter());
    let location = Location::parse("s3://bucket/vault").unwrap();
    Archive::open_with(
        &location,
        Access { retry_policy, machine_credentials: true, creates: false },
        &variables,
    )
}

fn content(bytes: usize) -> Vec<u8> {
    vaultdb_kit::noise::noise(0, bytes)
}

async fn write(archive: &Archive, object: Object, bytes: usize) -> Result<Object, ArchiveError> {
    let mut writer = ObjectWriter::begin(archive, CLUSTER, object, &Recipients::default());
    writer.write(content(bytes).chunks(777_777).map(|piece| piece.to_vec().into())).await?;
    writer.finish().await
}

async fn read(archive: &Archive, object: &Object) -> Result<Vec<u8>, ArchiveError> {
    let mut reader = ObjectReader::open(archive, CLUSTER, object, &Identities::default()).await?;
    reader.read(object.bytes as usize + 1).await
}

#[tokio::test]
async fn a_command_outlasts_a_busy_store_at_every_step_and_says_so() {
    let (s3, mut attempts) = (FakeS3::start(None), BTreeMap::new());
    s3.follow(move |request| {
        let count = attempts.entry((request.method.clone(), request.query.clone())).or_insert(0);
        *count += 1;
        match *count {
            ..=5 => Some(Quirk::Refuses(503, "SlowDown")),
            6 => Some(Quirk::HangsUp),
            7 if request.method == "POST" => Some(Quirk::Refuses(200, "InternalError")),
            _ => None,
        }
    });
    let archive = open(&s3, retry_policy(30), &[]).unwrap();
    let object = write(&archive, full(1, 1), 8 * MIB).await.unwrap();
    assert_eq!(archive.list(CLUSTER, Folder::Full, 0).await.unwrap(), [object]);
    assert!(read(&archive, &object).await.unwrap() == content(8 * MIB));
    let told = TOLD.take();
    assert!(told[0].starts_with("waiting for object storage: SlowDown: no (retrying"), "{told:?}");
}

#[tokio::test]
async fn only_a_command_waits_and_only_for_a_time_and_for_what_may_pass() {
    let s3 = FakeS3::start(None);
    let failure = async |retry_policy| {
        let listed = open(&s3, retry_policy, &[]).unwrap().list(CLUSTER, Folder::Full, 0).await;
        (listed.unwrap_err().to_string(), !TOLD.take().is_empty())
    };
    let expected = |cause, is_told| (format!("cannot list s3://bucket/vault: {cause}"), is_told);
    s3.follow(|_| Some(Quirk::Refuses(503, "SlowDown")));
    assert_eq!(failure(retry_policy(2)).await, expected("SlowDown: no", true));
    assert_eq!(failure(None).await, expected("SlowDown: no", false));
    s3.follow(|_| Some(Quirk::Refuses(403, "AccessDenied")));
    assert_eq!(failure(retry_policy(30)).await, expected("AccessDenied: no", false));
    s3.follow(|_| Some(Quirk::HangsUp));
    assert!(!failure(retry_policy(30)).await.1, "it waits for a store that has never answered");
}

#[tokio::test]
async fn each_attempt_is_signed_with_the_keys_of_that_moment() {
    let s3 = FakeS3::start(None);
    let mut is_renewed = false;
    s3.follow(move |request| match request.headers.get("x-amz-security-token") {
        None if request.headers["authorization"] != "of the container" => Some(Quirk::Refuses(401, "NoToken")),
        None => Some(Quirk::Answers(format!(
            r#"{{"AccessKeyId":"a","SecretAccessKey":"{SECRET_KEY}","Token":"{is_renewed}","Expiration":"2020-01-01T00:00:00Z"}}"#
        ))),
        Some(_) if !std::mem::replace(&mut is_renewed, true) => Some(Quirk::Refuses(503, "SlowDown")),
        Some(token) => (token == "false").then_some(Quirk::Refuses(400, "ExpiredToken")),
    });
    let role = [
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &s3.url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "of the container"),
        ("AWS_METADATA_ENDPOINT", &s3.url),
    ];
    write(&open(&s3, None, &role).unwrap(), full(1, 1), 1).await.unwrap();
    s3.follow(|_| Some(Quirk::Refuses(404, "NoRole")));
    let refused = open(&s3, None, &role).unwrap().cluster_folders().await.unwrap_err().to_string();
    assert!(refused.ends_with("cannot get the credentials of the role: NoRole: no"), "{refused}");
}

#[test]
fn a_variable_that_cannot_be_obeyed_is_refused_by_name() {
    let s3 = FakeS3::start(None);
    for (variables, named) in [
        ("AWS_ENDPOINT_URL=localhost:1", "AWS_ENDPOINT_URL must"),
        ("AWS_ENDPOINT_URL_S3=http://a:b@[::1]", "without a user"),
        ("AWS_REGION=a\nb", "AWS_REGION"),
        ("AWS_USE_FIPS_ENDPOINT=true", "AWS_USE_FIPS_ENDPOINT"),
        (
            "AWS_VIRTUAL_HOSTED_STYLE_REQUEST=1 AWS_ENDPOINT_URL=http://bucket-2.localhost",
            "begin with the bucket",
        ),
        ("AWS_ACCESS_KEY_ID= AWS_PROFILE=a", "AWS_PROFILE"),
        ("AWS_ACCESS_KEY_ID= AWS_ROLE_ARN=a", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("AWS_ACCESS_KEY_ID= AWS_ROLE_ARN=a AWS_WEB_IDENTITY_TOKEN_FILE=b", "AWS_ENDPOINT_URL_STS"),
        ("AWS_ACCESS_KEY_ID= AWS_CONTAINER_CREDENTIALS_FULL_URI=http://192.0.2.1", "needs https"),
        ("AWS_ACCESS_KEY_ID= AWS_EC2_METADATA_DISABLED=true", "AWS_EC2_METADATA_DISABLED"),
    ] {
        let variables = Vec::from_iter(variables.split(' ').filter_map(|pair| pair.split_once('=')));
        assert!(open(&s3, None, &variables).unwrap_err().to_string().contains(named), "{named}");
    }
    let without_keys =
        Variables::new([("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI".into(), "/a".into())].into_iter());
    let refused = Archive::open_with(&Location::parse("s3://b").unwrap(), Access::default(), &without_keys);
    assert!(refused.unwrap_err().to_string().contains("--backup-machine-credentials"));
}

#[tokio::test]
async fn a_node_sends_no_part_and_no_object_twice_without_need() {
    let (s3, mut faults, mut conditions) = (FakeS3::start(None), 0..8, 0);
    s3.follow(move |request| {
        conditions += usize::from(request.headers.contains_key("if-none-match"));
        match request.query.get("partNumber") {
            Some(number) if number == "2" => faults.next().map(|_| Quirk::Refuses(400, "RequestTimeout")),
            None if request.headers.contains_key("if-none-match") && conditions == 1 => {
                Some(Quirk::Refuses(501, "NotImplemented"))
            }
            _ if conditions > 1 => Some(Quirk::Refuses(403, "AskedAgain")),
            _ => (request.method == "POST" && request.query.contains_key("uploadId"))
                .then_some(Quirk::LosesAnswer),
        }
    });
    let archive = open(&s3, None, &[]).unwrap();
    for (revision, bytes) in [(1, 1), (2, 1), (3, 9 * MIB)] {
        let object = write(&archive, full(revision, 1), bytes).await.unwrap();
        assert!(read(&archive, &object).await.unwrap() == content(bytes));
    }
}

#[tokio::test]
async fn names_of_strangers_are_ignored() {
    let (s3, folder) = (FakeS3::start(None), tempfile::tempdir().unwrap());
    let directory = Archive::open(&Location::Directory(folder.path().into()), Access::default()).unwrap();
    std::fs::create_dir_all(folder.path().join("c/full")).unwrap();
    for name in ["/a", "a\r", "a&#13;", "a&#x1;", "a/../b"] {
        s3.bucket.lock().objects.insert(format!("vault/c/full/{name}"), Vec::new());
    }
    for name in [&b"Icon\r"[..], b"c/full/\xdc"] {
        std::fs::write(folder.path().join(OsStr::from_bytes(name)), "").unwrap();
    }
    for archive in [open(&s3, None, &[]).unwrap(), directory] {
        let object = write(&archive, full(1, 1), 1).await.unwrap();
        assert_eq!(archive.list(CLUSTER, Folder::Full, 0).await, Ok(vec![object]));
        assert_eq!(archive.cluster_folders().await, Ok(Vec::new()));
    }
}

#[tokio::test]
async fn a_download_goes_on_after_each_break_as_long_as_it_gets_the_same_object() {
    let s3 = FakeS3::start(None);
    let archive = open(&s3, None, &[]).unwrap();
    let object = write(&archive, full(1, 1), 7_000).await.unwrap();
    // That is more often than object_store resumes it.
    s3.follow(|_| Some(Quirk::BreaksAfter(1_000)));
    assert!(read(&archive, &object).await.unwrap() == content(7_000));

    let mut reader = ObjectReader::open(&archive, CLUSTER, &object, &Identities::default()).await.unwrap();
    s3.bucket.lock().objects.values_mut().for_each(|object| object.reverse());
    assert!(reader.read(7_000).await.is_err_and(|error| error.to_string().contains("PreconditionFailed")));
}

#[tokio::test]
async fn a_truncated_listing_is_continued_or_refused() {
    let s3 = FakeS3::start(None);
    let archive = open(&s3, retry_policy(30), &[]).unwrap();
    for revision in 0..=PAGE as u64 {
        write(&archive, full(revision + 1, 1), 1).await.unwrap();
    }
    assert_eq!(archive.list(CLUSTER, Folder::Full, 0).await.unwrap().len(), PAGE + 1);
    s3.follow(|_| Some(Quirk::OmitsToken));
    for error in [archive.list(CLUSTER, Folder::Full, 0).await.err(), archive.cluster_folders().await.err()] {
        assert!(error.is_some_and(|error| error.to_string().contains("without a NextContinuationToken")));
    }
    for page in [
        "<html></html>",
        "<ListBucketResult><IsTruncated xmlns=\"\"> True</IsTruncated><NextContinuationToken/>",
    ] {
        s3.follow(|_| Some(Quirk::Answers(page.into())));
        assert!(archive.cluster_folders().await.is_err(), "{page}");
    }
}

#[tokio::test]
async fn a_bucket_that_locks_its_objects_can_be_written_by_every_node() {
    let s3 = FakeS3::start(None);
    let archive = open(&s3, None, &[]).unwrap();
    archive.check_writable().await.unwrap();
    // The clock of another node may show the same millisecond. The uploader then repeats the check.
    archive.check_writable().await.or(archive.check_writable().await).unwrap();
    let object = write(&archive, full(1, 1), 1).await.unwrap();
    let deletion = archive.delete(CLUSTER, iter([Ok(object)])).await;
    assert_eq!(deletion, Ok(Deletion { deleted: 0, locked: 1 }));
}

#[tokio::test]
async fn all_parts_but_the_last_have_the_size_that_the_estimate_needs() {
    let s3 = FakeS3::start(None);
    let archive = open(&s3, None, &[]).unwrap();
    for (revision, estimate, mebibytes) in [(1, 0, [8, 8, 3]), (2, 42 << 30, [9, 9, 1])] {
        write(&archive, Object { bytes: estimate, ..full(revision, 1) }, 19 * MIB).await.unwrap();
        let sizes: Vec<_> = s3.bucket.lock().parts.values().map(Vec::len).collect();
        // The frames of the compression add a few bytes to the last part.
        assert_eq!([sizes[0], sizes[1], sizes[2] / MIB * MIB], mebibytes.map(|size| size * MIB));
        assert_eq!(sizes.len(), 3);
    }
}

#[tokio::test]
async fn a_server_is_trusted_if_the_bundle_has_its_certificate_or_its_issuer() {
    let leaf = CertificateParams::new(["127.0.0.1".into()]).unwrap();
    let mut params = leaf.clone();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let [ours, other] =
        [(); 2].map(|()| CertifiedIssuer::self_signed(params.clone(), KeyPair::generate().unwrap()).unwrap());
    let (folder, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
    let file = folder.path().join("bundle.pem");
    let path = file.to_str().unwrap();
    let issued = leaf.signed_by(&key, &ours).unwrap();
    for (certificate, key) in [(ours.der(), ours.key()), (issued.der(), &key)] {
        let tls =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let key = key.serialize_der().try_into().unwrap();
        let tls = tls.with_no_client_auth().with_single_cert(vec![certificate.clone()], key).unwrap();
        let s3 = FakeS3::start(Some(Arc::new(tls)));
        for (variable, pem, is_trusted) in [
            ("AWS_CA_BUNDLE", other.pem() + &ours.pem(), true),
            ("SSL_CERT_FILE", ours.pem(), true),
            ("AWS_CA_BUNDLE", other.pem(), false),
        ] {
            std::fs::write(&file, pem).unwrap();
            let listed = open(&s3, None, &[(variable, path)]).unwrap().cluster_folders().await;
            assert_eq!(listed.is_ok(), is_trusted, "{variable}: {listed:?}");
        }
        for wrong in ["/dev/null", "/dev/zero", "/no/such/file", &ours.pem()] {
            let refused = open(&s3, None, &[("AWS_CA_BUNDLE", wrong)]).unwrap_err().to_string();
            assert!(refused.starts_with("AWS_CA_BUNDLE"), "{refused}");
        }
    }
}
