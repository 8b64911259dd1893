//! Encodes objects as an API server does: `k8s\0`, then Protocol Buffers, with the managed fields as JSON inside.
//!
//! The objects of one workload or node pool share a template, as real ones do. Identifiers and digests are random, and so are the
//! times of each write. Every object ends with a stamp, which identifies the write and says when it was due.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};

use super::kinds::{EVENTS, KINDS, LEASES, NODES, PODS};

/// This many objects of a kind share a template.
const GROUP: usize = 25;
const STAMP_BYTES: usize = 8;
/// A template has this byte wherever its objects differ. No other text has it, and a length with it is changed harmlessly.
const BLANK: u8 = 0;
const WORDS: &str = "api auth batch billing cache cart catalog config cron data driver edge event fraud gateway gpu health index ingest ledger \
                     log mail media mesh metric model monitor order payment policy price proxy queue quota rank report router schedule search \
                     secret session shard ship sidecar store stream sync tax token trace train user vault video web worker";

/// A message of Protocol Buffers whose fields are strings or messages.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn with(mut self, field: u8, content: impl AsRef<[u8]>) -> Self {
        prost::encoding::bytes::encode(field.into(), &content.as_ref().to_vec(), &mut self.0);
        self
    }

    fn with_all(self, field: u8, contents: impl IntoIterator<Item = Message>) -> Self {
        contents.into_iter().fold(self, |message, content| message.with(field, content))
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn pair(name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Message {
    Message::default().with(1, name).with(2, value)
}

fn blank(bytes: usize) -> String {
    char::from(BLANK).to_string().repeat(bytes)
}

fn uid() -> String {
    [8, 4, 4, 4, 12].map(blank).join("-")
}

/// Draws the names of one template.
struct Author {
    rng: Xoshiro256PlusPlus,
    words: Vec<&'static str>,
}

impl Author {
    fn name(&mut self, words: usize, separator: &str) -> String {
        Vec::from_iter((0..words).map(|_| self.words[self.rng.random_range(0..self.words.len())]))
            .join(separator)
    }

    fn names(&mut self, count: usize, words: usize, separator: &str) -> Vec<String> {
        (0..count).map(|_| self.name(words, separator)).collect()
    }

    fn image(&mut self) -> (String, String) {
        let name = format!("registry.example.com/{}/{}", self.name(1, ""), self.name(2, "-"));
        let digest = String::from_iter((0..4).map(|_| format!("{:016x}", self.rng.next_u64())));
        let version = self.rng.random_range(100..999);
        (format!("{name}:v{}.{}", version / 100, version % 100), format!("{name}@sha256:{digest}"))
    }

    fn metadata(&mut self, labels: usize, managers: &[(&str, String)]) -> Message {
        let names = self.names(labels, 2, "-");
        let own = fields_of(names.iter().map(|name| format!("f:example.com/{name}")), "");
        let labels =
            Vec::from_iter(names.iter().map(|name| pair(format!("example.com/{name}"), self.name(2, "-"))));
        let owner = Message::default()
            .with(1, "ReplicaSet")
            .with(3, self.name(3, "-"))
            .with(4, uid())
            .with(5, "apps/v1");
        let managed = managers.iter().map(|(manager, fields)| {
            let fields =
                format!(r#"{{"f:metadata":{{"f:labels":{own},"f:ownerReferences":{{".":{{}}}}}},{fields}}}"#);
            pair(manager, "Update")
                .with(3, "v1")
                .with(4, blank(6))
                .with(6, "FieldsV1")
                .with(7, Message::default().with(1, fields))
        });
        let named = Message::default()
            .with(1, format!("{}-{}", self.name(2, "-"), blank(15)))
            .with(3, "default")
            .with(5, uid());
        named.with(8, blank(6)).with_all(11, labels).with(13, owner).with_all(17, managed)
    }

    fn conditions(&mut self, count: usize) -> (Vec<Message>, String) {
        let types = self.names(count, 2, "");
        let times = r#","f:lastProbeTime":{},"f:lastTransitionTime":{},"f:status":{},"f:type":{}"#;
        let fields = fields_of(types.iter().map(|name| format!(r#"k:{{\"type\":\"{name}\"}}"#)), times);
        let conditions = types
            .iter()
            .map(|name| pair(name, "True").with(3, blank(6)).with(4, blank(6)).with(5, self.name(3, "")));
        (conditions.collect(), format!(r#""f:status":{{"f:conditions":{fields}}}"#))
    }

    fn lease(&mut self) -> Message {
        let fields = r#""f:spec":{"f:holderIdentity":{},"f:leaseDurationSeconds":{},"f:renewTime":{}}"#;
        let spec =
            Message::default().with(1, format!("ip-10-{}.compute.internal", blank(8))).with(4, blank(11));
        Message::default().with(1, self.metadata(0, &[("kubelet", fields.into())])).with(2, spec)
    }

    fn event(&mut self) -> Message {
        let fields = fields_of(
            ["f:count", "f:firstTimestamp", "f:involvedObject", "f:message", "f:reason"].map(String::from),
            "",
        );
        let involved = pair("Pod", "default").with(3, self.name(2, "-") + &blank(15)).with(4, uid());
        let metadata = self.metadata(0, &[("kubelet", format!(r#""f:spec":{fields}"#))]);
        pair(metadata, involved)
            .with(3, "Pulled")
            .with(4, format!("Successfully pulled image {}", self.image().0))
            .with(6, blank(6))
    }

    fn container(&mut self) -> (Message, Message, String) {
        let (name, (image, digest)) = (self.name(2, "-"), self.image());
        let variables = Vec::from_iter(self.names(14, 3, "_").iter().map(|name| name.to_uppercase()));
        let paths = Vec::from_iter(self.names(3, 2, "/").iter().map(|path| format!("/var/run/{path}")));
        let keyed = |field: &str, names: &[String], inner| {
            fields_of(names.iter().map(|name| format!(r#"k:{{\"{field}\":\"{name}\"}}"#)), inner)
        };
        let fields = format!(
            r#""k:{{\"name\":\"{name}\"}}":{{"f:env":{},"f:image":{{}},"f:imagePullPolicy":{{}},"f:volumeMounts":{}}}"#,
            keyed("name", &variables, r#","f:name":{},"f:value":{}"#),
            keyed("mountPath", &paths, r#","f:mountPath":{},"f:name":{}"#)
        );
        let variables = Vec::from_iter(variables.iter().map(|name| pair(name, self.name(3, "."))));
        let mounts = Vec::from_iter(
            paths.iter().map(|path| Message::default().with(1, self.name(2, "-")).with(3, path)),
        );
        let spec = pair(&name, &image)
            .with_all(7, variables)
            .with_all(9, mounts)
            .with(13, "/dev/termination-log")
            .with(14, "IfNotPresent");
        let status = pair(&name, blank(6))
            .with(6, image)
            .with(7, digest)
            .with(8, format!("containerd://{}", blank(64)));
        (spec, status, fields)
    }

    fn pod(&mut self) -> Message {
        let [first, second, third] = [(); 3].map(|()| self.container());
        let containers = format!(r#""f:spec":{{"f:containers":{{{},{},{}}}}}"#, first.2, second.2, third.2);
        let (conditions, fields) = self.conditions(5);
        let metadata = self.metadata(6, &[("kube-controller-manager", containers), ("kubelet", fields)]);
        let spec = Message::default()
            .with_all(2, [first.0, second.0, third.0])
            .with(10, format!("ip-10-{}", blank(8)));
        let status = Message::default()
            .with(1, "Running")
            .with_all(2, conditions)
            .with(5, blank(10))
            .with(6, blank(10));
        pair(metadata, spec).with(3, status.with_all(8, [first.1, second.1, third.1]))
    }

    fn node(&mut self) -> Message {
        let (conditions, fields) = self.conditions(60);
        let metadata =
            self.metadata(190, &[("kubelet", fields), ("node-feature-discovery", r#""f:spec":{}"#.into())]);
        let images = Vec::from_iter((0..100).map(|_| self.image()));
        let images =
            images.into_iter().map(|(image, digest)| Message::default().with(1, digest).with(1, image));
        let system = pair(blank(32), uid()).with(3, uid());
        pair(metadata, blank(17))
            .with(3, Message::default().with_all(4, conditions).with(7, system).with_all(8, images))
    }

    /// Returns the object in its envelope. Annotations fill it up to the size of its kind.
    fn template(&mut self, kind: usize) -> Vec<u8> {
        let (name, mut object) = match kind {
            LEASES => ("Lease", self.lease()),
            NODES => ("Node", self.node()),
            PODS => ("Pod", self.pod()),
            EVENTS => ("Event", self.event()),
            _ => unreachable!("there are four kinds"),
        };
        let bytes = KINDS[kind].value_bytes - STAMP_BYTES;
        while object.0.len() < bytes {
            let annotation =
                pair(format!("example.com/{}", self.name(2, "-")), self.name(4, ",") + &blank(4));
            object = object.with(1, Message::default().with(12, annotation));
        }
        let mut template = [b"k8s\0".as_slice(), pair(pair("v1", name), object).as_ref()].concat();
        template.truncate(bytes);
        template
    }
}

/// Returns managed fields with these names. `inner` are the fields within each.
fn fields_of(names: impl IntoIterator<Item = String>, inner: &str) -> String {
    let inner = if inner.is_empty() { String::new() } else { format!(r#"".":{{}}{inner}"#) };
    format!(
        r#"{{".":{{}}{}}}"#,
        String::from_iter(names.into_iter().map(|name| format!(r#","{name}":{{{inner}}}"#)))
    )
}

struct Template {
    bytes: Vec<u8>,
    blanks: Vec<usize>,
}

pub struct Objects {
    pub nodes: usize,
    /// The templates of each kind.
    templates: Vec<Vec<Template>>,
}

impl Objects {
    pub fn new(nodes: usize) -> Self {
        let mut author =
            Author { rng: Xoshiro256PlusPlus::seed_from_u64(1), words: WORDS.split_whitespace().collect() };
        let mut template = |kind| {
            let bytes = author.template(kind);
            // The zero of the envelope's magic stays.
            let blanks = (4..bytes.len()).filter(|at| bytes[*at] == BLANK).collect();
            Template { bytes, blanks }
        };
        let of_kind =
            |kind: usize| (0..KINDS[kind].count(nodes).div_ceil(GROUP)).map(|_| template(kind)).collect();
        Self { nodes, templates: (0..KINDS.len()).map(of_kind).collect() }
    }

    pub fn value(&self, kind: usize, number: usize, stamp: u64) -> Vec<u8> {
        let template = &self.templates[kind][number / GROUP];
        let mut value = [&template.bytes[..], &stamp.to_be_bytes()].concat();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(stamp ^ ((number as u64) << 40));
        for blanks in template.blanks.chunks(16) {
            let digits = rng.next_u64();
            for (place, at) in blanks.iter().enumerate() {
                value[*at] = b"0123456789abcdef"[(digits >> (4 * place)) as usize % 16];
            }
        }
        value
    }
}

/// Returns the stamp of a value, or `None` if its size is wrong for its kind.
pub fn stamp_of(kind: usize, value: &[u8]) -> Option<u64> {
    value
        .last_chunk()
        .filter(|_| value.len() == KINDS[kind].value_bytes)
        .map(|stamp| u64::from_be_bytes(*stamp))
}
