//! Turns the input into UTF-8.
//!
//! Invariant: no byte is replaced. What an encoding does not allow is an error, after the text before it.

use std::io::{self, BufRead, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

const DECODED_BYTES_MAX: usize = 64 * 1024;

/// `start` is the beginning of `input`. A byte order mark, as Excel and PowerShell write it, wins over `given`.
pub fn to_utf8<'a>(
    start: &[u8],
    mut input: impl BufRead + 'a,
    given: Option<&'static Encoding>,
) -> io::Result<Box<dyn Read + 'a>> {
    let (encoding, mark_bytes) = Encoding::for_bom(start).unwrap_or((given.unwrap_or(UTF_8), 0));
    input.read_exact(&mut vec![0; mark_bytes])?;
    if encoding == UTF_8 {
        // The readers check it, and know the line.
        return Ok(Box::new(input));
    }
    let decoder = encoding.new_decoder_without_bom_handling();
    Ok(Box::new(Decoded { input, decoder, text: Cursor::default(), state: State::Reading }))
}

enum State {
    Reading,
    Ended,
    Malformed,
}

struct Decoded<R> {
    input: R,
    decoder: Decoder,
    text: Cursor<Vec<u8>>,
    state: State,
}

impl<R: BufRead> Decoded<R> {
    fn decode_more(&mut self) -> io::Result<()> {
        let bytes = self.input.fill_buf()?;
        let is_last = bytes.is_empty();
        let mut text = vec![0; DECODED_BYTES_MAX];
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(bytes, &mut text, is_last);
        self.input.consume(read);
        text.truncate(written);
        self.text = Cursor::new(text);
        self.state = match result {
            DecoderResult::Malformed(..) => State::Malformed,
            DecoderResult::InputEmpty if is_last => State::Ended,
            _ => State::Reading,
        };
        Ok(())
    }
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.text.fill_buf()?.is_empty() {
            match self.state {
                State::Reading => self.decode_more()?,
                State::Ended => break,
                State::Malformed => {
                    let name = self.decoder.encoding().name();
                    return Err(io::Error::other(format!(
                        "it is cut off, or is not {name} (see --encoding)"
                    )));
                }
            }
        }
        self.text.read(buffer)
    }
}
