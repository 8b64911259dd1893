//! The keys of age (<https://age-encryption.org/v1>), and encryption in pieces.

use std::fmt;
use std::io::{self, Write};
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::Arc;

use age::stream::StreamWriter;
use age::{pq, x25519, EncryptError, Encryptor};
use bytes::Bytes;

use crate::error::ArchiveError;

/// Each one makes every object larger: by about 100 bytes, or 1,600 if it is post-quantum.
const RECIPIENTS_MAX: usize = 16;

type Recipient = Arc<dyn age::Recipient + Send + Sync>;
type Identity = Arc<dyn age::Identity + Send + Sync>;

/// The public keys for which objects are encrypted. With none, they are not encrypted.
#[derive(Clone, Default)]
pub struct Recipients(Vec<Recipient>);

impl Recipients {
    /// Keys such as `age1…` or `age1pq1…`, separated by commas.
    ///
    /// # Errors
    /// [`ArchiveError::Setting`], which never repeats the text: it may be a private key.
    pub fn parse(text: &str) -> Result<Self, ArchiveError> {
        #[expect(deprecated, reason = "it does not resist quantum computers, but most users have such a key")]
        let parse = |key: &str| match key.parse::<x25519::Recipient>() {
            Ok(key) => Some(Arc::new(key) as Recipient),
            Err(_) => Some(Arc::new(key.parse::<pq::Recipient>().ok()?) as Recipient),
        };
        let reason = match text.split(',').map(str::trim).map(parse).collect::<Option<_>>().map(Self) {
            Some(keys) if keys.0.len() > RECIPIENTS_MAX => format!("must have at most {RECIPIENTS_MAX} keys"),
            Some(keys) if keys.encryptor().is_err() => "cannot mix post-quantum keys with others".into(),
            Some(keys) => return Ok(keys),
            None if text.to_uppercase().contains("AGE-SECRET-KEY") => {
                "is a private key: keep that away from the nodes, and give them the output of `age-keygen -y`"
                    .into()
            }
            None => "must be a public key of age, age1…, as `age-keygen` prints it".into(),
        };
        Err(ArchiveError::Setting(format!("backup_recipient {reason}")))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn encryptor(&self) -> Result<Encryptor, EncryptError> {
        Encryptor::with_recipients(self.0.iter().map(|key| &**key as &dyn age::Recipient))
    }
}

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recipients({})", self.0.len())
    }
}

/// Private keys.
#[derive(Clone, Default)]
pub struct Identities(pub(crate) Vec<Identity>);

impl Identities {
    /// The content of a file that `age-keygen` wrote, or of several.
    ///
    /// # Errors
    /// [`ArchiveError::Setting`], which never repeats the text.
    pub fn parse(text: &str) -> Result<Self, ArchiveError> {
        let parse = |key: &str| match key.parse::<x25519::Identity>() {
            Ok(key) => Some(Arc::new(key) as Identity),
            Err(_) => Some(Arc::new(key.parse::<pq::Identity>().ok()?) as Identity),
        };
        let invalid = |what| ArchiveError::Setting(format!("{what} private key of age (AGE-SECRET-KEY-…)"));
        let lines = (1..).zip(text.lines().map(str::trim));
        let keys: Vec<_> = lines
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
            .map(|(number, line)| parse(line).ok_or_else(|| invalid(format!("line {number} is not a"))))
            .collect::<Result<_, _>>()?;
        (!keys.is_empty()).then_some(Self(keys)).ok_or_else(|| invalid("it has no".into()))
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identities({})", self.0.len())
    }
}

/// Encrypts one object, or passes it on if there are no recipients.
pub(crate) struct Encryption {
    writer: Option<StreamWriter<Output>>,
    output: Receiver<Bytes>,
}

/// age owns what it writes to, so its output is taken through a channel, which is emptied after each write.
struct Output(Sender<Bytes>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(Bytes::copy_from_slice(bytes)).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const IN_MEMORY: &str = "the output is in memory";

impl Encryption {
    pub fn begin(recipients: &Recipients) -> Self {
        let (sender, output) = channel();
        let writer = (!recipients.is_empty()).then(|| {
            let encryptor = recipients.encryptor().expect("it was tried when the keys were parsed");
            encryptor.wrap_output(Output(sender)).expect(IN_MEMORY)
        });
        Self { writer, output }
    }

    /// Returns the next bytes of the object.
    pub fn push(&mut self, plain: Bytes) -> Vec<Bytes> {
        let Some(writer) = &mut self.writer else { return vec![plain] };
        writer.write_all(&plain).expect(IN_MEMORY);
        self.output.try_iter().collect()
    }

    /// Returns the last bytes of the object.
    pub fn end(self) -> Vec<Bytes> {
        drop(self.writer.map(|writer| writer.finish().expect(IN_MEMORY)));
        self.output.try_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret;

    use super::*;

    #[test]
    fn keys_are_told_apart_and_never_repeated() {
        #[expect(deprecated, reason = "most users have such a key")]
        let identity = x25519::Identity::generate();
        let (private, public) = (identity.to_string(), identity.to_public().to_string());
        let private = private.expose_secret();
        assert_eq!(Recipients::parse(&format!("{public}, {public}")).expect("valid").0.len(), 2);
        assert_eq!(Identities::parse(&format!("# key\r\n\n{private}\r\n")).expect("valid").0.len(), 1);
        let hybrid = pq::Identity::generate();
        assert!(Identities::parse(hybrid.to_string().expose_secret()).is_ok());
        assert!(Recipients::parse(&hybrid.to_public().to_string()).is_ok());
        for (refused, expected) in [
            (Recipients::parse(&format!("{public},{}", hybrid.to_public())).err(), "cannot mix"),
            (Recipients::parse(private).err(), "is a private key"),
            (Recipients::parse(&public[..61]).err(), "must be a public key"),
            (Recipients::parse("").err(), "must be a public key"),
            (Recipients::parse(&[&*public; 17].join(",")).err(), "at most 16"),
            (Identities::parse(&format!("\n{private}x")).err(), "line 2 is not"),
            (Identities::parse("# nothing").err(), "it has no"),
        ] {
            let refused = refused.expect(expected).to_string();
            assert!(refused.contains(expected) && !refused.contains(private), "{refused}");
        }
    }
}
