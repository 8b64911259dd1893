//! The service `Watch`. A stream does its next step only when the connection asks for a message, so nothing queues for a slow client.
//!
//! 1. `session` answers what the client sends.
//! 2. `watches` finds the watches that have something to send.
//! 3. `notice` encodes it.
//! 4. `large_revision` takes over the stream while a revision comes in parts.

mod large_revision;
mod notice;
mod session;
mod watches;

use futures::stream::unfold;

use self::session::Session;
use self::watches::Watches;
use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::request_body::RequestBody;
use crate::stream;

pub(crate) fn open(body: RequestBody, call: &Call) -> Result<AnswerBody, Error> {
    let watches = Watches::default();
    call.caller.depend_on(watches.access_check());
    let mut of_stream = call.follow_up();
    // Before each message, the stream checks that the caller may still read the keys of all its watches.
    of_stream.caller = call.caller.clone();
    let session = Box::new(Session::new(of_stream, watches, body));
    stream::answer(
        call,
        unfold(session, async |mut session| Some((session.next().await.transpose()?, session))),
    )
}
