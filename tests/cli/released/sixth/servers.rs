//! The two servers that the children of release 0.10 call, in the network of the test.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use pando_tests::cluster::SOON;

/// Stands for the database that some children wait for. They only connect to it.
pub fn start_database() {
    let listener = TcpListener::bind("127.0.0.1:18571").unwrap();
    thread::spawn(move || listener.incoming().for_each(drop));
}

/// Records each HTTP request, and answers it with 200.
pub struct WebServer {
    requests: Arc<Mutex<Vec<Request>>>,
}

struct Request {
    target: String,
    body: String,
}

impl WebServer {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:18573").unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&requests);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                // A client that has given up tries again.
                if let Ok(request) = read_request(&stream) {
                    recorded.lock().unwrap().push(request);
                    _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                }
            }
        });
        Self { requests }
    }

    /// The bodies of all requests for this target so far.
    pub fn bodies(&self, target: &str) -> Vec<String> {
        let requests = self.requests.lock().unwrap();
        let matching = requests.iter().filter(|request| request.target == target);
        matching.map(|request| request.body.clone()).collect()
    }
}

fn read_request(stream: &TcpStream) -> io::Result<Request> {
    stream.set_read_timeout(Some(SOON))?;
    let mut reader = BufReader::new(stream);
    let mut head = Vec::new();
    for line in reader.by_ref().lines() {
        match line? {
            line if line.is_empty() => break,
            line => head.push(line.to_lowercase()),
        }
    }
    let target = head.first().and_then(|line| line.split(' ').nth(1));
    let target = target.ok_or(io::ErrorKind::UnexpectedEof)?.to_owned();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let body = String::from_utf8(body).unwrap();
    Ok(Request { target, body })
}
