//! Keeps a handler from sending an `ask` to its own key. That message could run only after the handler has ended.

use super::child::{ErrorKind, SendError};
use crate::types::ids::Path;
use crate::types::mail::NewMessage;

tokio::task_local! {
    /// In a handler whose message has a key: the path of the worker, and that key.
    pub(super) static OWN_KEY: Option<(Path, String)>;
}

pub(super) fn refuse_own_key(to: &Path, message: &NewMessage) -> Result<(), SendError> {
    let Ok(Some((worker, key))) = OWN_KEY.try_with(Clone::clone) else {
        return Ok(());
    };
    let is_own_mailbox = worker == *to || (worker.index().is_some() && worker.parent().as_ref() == Some(to));
    if is_own_mailbox && message.key() == Some(key.as_str()) {
        return Err(ErrorKind::Refused.because(format!(
            "a handler cannot ask its own key {key:?} of {to}, because that message would wait for the handler: use \
             its state or a follow-up"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;
    use crate::worker::Worker;
    use crate::worker::child::NodeClient;

    #[tokio::test]
    async fn only_an_ask_of_the_own_key_in_the_own_mailbox_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        let client = NodeClient::connect_to(socket.to_str().unwrap(), "secret")
            .await
            .unwrap();
        // An ask that is let through finds its connection closed.
        drop(listener.accept().await.unwrap());
        let mut worker = Worker::connect_to(&socket).await.unwrap();
        worker.own_path = "/t/pool/0".parse().ok();
        let errors = RefCell::new(Vec::new());
        let serving = worker.run(async |_| {
            for (to, key) in [("/t/pool", "k"), ("/t/pool", "other"), ("/t/other", "k")] {
                let asked = client
                    .ask(to, NewMessage::of("").with_key(key), Duration::from_secs(1))
                    .await;
                errors.borrow_mut().push(asked.unwrap_err().kind);
            }
            Ok(())
        });
        let node = async {
            let mut stream = listener.accept().await.unwrap().0;
            let message = r#"{"type":"message","id":"a","attempt":1,"life":1,"payload":"","key":"k"}"#;
            stream.write_all(format!("{message}\n").as_bytes()).await.unwrap();
            let mut lines = BufReader::new(stream).lines();
            while !lines.next_line().await.unwrap().unwrap().contains(r#""id":"a""#) {}
        };
        tokio::join!(serving, node).0.unwrap();
        assert_eq!(
            errors.take(),
            [ErrorKind::Refused, ErrorKind::Unavailable, ErrorKind::Unavailable]
        );
    }
}
