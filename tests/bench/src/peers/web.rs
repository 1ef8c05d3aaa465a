//! Runs wrk and nginx as the load for a proxy, and the two HAProxy instances with which Pando is compared.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;

use pando_client::certs::Authority;
use pando_client::identity::Role;

use super::programs::{Home, look_for, wait_for};
use crate::measured::Measured;
use crate::rows::Row;
use pando_tests::cluster::{SOON, free_socket, name};

const LARGE_BYTES: usize = 10_000_000;
/// Makes wrk print the requests per second, the megabytes per second and the number of errors.
const REPORT: &str = "done = function(all) local e = all.errors
print(all.requests * 1e6 / all.duration, all.bytes / all.duration, e.connect + e.read + e.write + e.status) end";

/// The files of nginx and wrk.
pub struct WebLoad {
    home: Home,
    wrk: PathBuf,
    /// The command that runs nginx.
    pub nginx: [String; 5],
    /// Where nginx listens.
    pub backend: SocketAddr,
}

impl WebLoad {
    /// Writes the files. It fails if a program is missing.
    pub fn new() -> Result<Self, String> {
        let (home, backend) = (Home::new()?, free_socket());
        let (program, folder) = (
            look_for("nginx", "nginx-light")?.display().to_string(),
            home.path().display().to_string(),
        );
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path tmp;"))
            .concat();
        let nginx = [&program, "-p", &folder, "-c", "nginx.conf"].map(String::from);
        let load = Self {
            home,
            wrk: look_for("wrk", "wrk")?,
            nginx,
            backend,
        };
        let settings = format!(
            "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
             http {{ access_log off; sendfile on; keepalive_requests 100000000; {temporary}
             server {{ listen {backend}; root {folder}; location = / {{ return 200 hello; }} }} }}"
        );
        load.write("nginx.conf", settings)?;
        load.write("large", vec![7; LARGE_BYTES])?;
        load.write("report.lua", REPORT)?;
        Ok(load)
    }

    /// Measures the proxy at this address.
    pub fn measure(&self, proxy: SocketAddr) -> Result<Measured, String> {
        let mut measured = Measured::default();
        for (row, flags, file) in [
            (Row::ServiceSmall, &["-c50", "-d5s"][..], ""),
            (Row::ServiceLarge, &["-c4", "-d5s"], "large"),
            (Row::ServiceConnect, &["-c50", "-d2s", "-H", "Connection: close"], ""),
        ] {
            let mut wrk = self.home.command(&self.wrk);
            self.home.output(
                wrk.args(["-t1", "-s", "report.lua"])
                    .args(flags)
                    .arg(format!("http://{proxy}/{file}")),
            )?;
            let line = self.home.last_line("out");
            let numbers: Vec<f64> = line.split_whitespace().flat_map(str::parse).collect();
            let [requests, megabytes, errors] = numbers[..] else {
                return Err(format!("wrk printed {line:?}"));
            };
            measured.put(row, if row == Row::ServiceLarge { megabytes } else { requests });
            if errors > 0.0 {
                measured
                    .faults
                    .push(format!("{}: {errors} requests failed", row.name()));
            }
        }
        Ok(measured)
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) -> Result<(), String> {
        fs::write(self.home.path().join(file), content).map_err(|error| format!("{file}: {error}"))
    }

    fn start(&mut self, words: &[String], address: SocketAddr) -> Result<(), String> {
        let log = format!("{}.log", address.port());
        self.home.start(self.home.command(&words[0]).args(&words[1..]), &log)?;
        let listens = wait_for(&words[0], SOON, || TcpStream::connect(address).ok());
        listens
            .map(drop)
            .map_err(|why| format!("{why}: {}", self.home.last_line(&log)))
    }
}

/// Two HAProxy with their default threads and buffers. They verify each other with a certificate as nodes have it.
pub fn haproxy() -> Result<Measured, String> {
    const TLS: &str = "ssl crt tls/cert.pem ca-file tls/ca.pem verify required";
    let (program, mut load) = (look_for("haproxy", "haproxy")?.display().to_string(), WebLoad::new()?);
    let (entry, target, backend, tls) = (free_socket(), free_socket(), load.backend, load.home.path().join("tls"));
    let authority = Authority::create_or_load(&load.home.path().join("ca"), "bench").expect("an authority");
    authority.issue(&name("n1"), Role::Node, &tls).expect("a certificate");
    fs::copy(tls.join("key.pem"), tls.join("cert.pem.key")).map_err(|error| error.to_string())?;
    load.start(&load.nginx.clone(), backend)?;
    for (address, lines) in [
        (target, format!("bind {target} {TLS}\nserver next {backend}")),
        (entry, format!("bind {entry}\nserver next {target} {TLS}")),
    ] {
        let timeouts = "timeout connect 10s\ntimeout client 1m\ntimeout server 1m";
        load.write(
            "haproxy.cfg",
            format!("global\nmaxconn 400\nlisten web\nmode tcp\n{timeouts}\n{lines}\n"),
        )?;
        load.start(&[&program, "-db", "-f", "haproxy.cfg"].map(String::from), address)?;
    }
    load.measure(entry)
}
