//! The certificate of a QNetd server, read as a node does: in clear text until both agree on TLS.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corosync_os::locks::Unpoisoned as _;
use openssl::ssl::{SslConnector, SslMethod, SslVerifyMode};
use openssl::x509::X509;

use crate::cluster::conf::Device;
use crate::host::network::resolve;

/// Time limit for each step.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a message; the answer is far shorter.
const MESSAGE_MAX: u32 = 32768;
/// Numbers of messages.
const PREINIT: u16 = 0;
const PREINIT_REPLY: u16 = 1;
const STARTTLS: u16 = 2;
/// Numbers of their fields.
const SEQUENCE: u16 = 0;
const CLUSTER: u16 = 1;
const TLS: u16 = 2;

/// The certificate of a server, and where that has shown it.
#[derive(Clone, Debug)]
pub(crate) struct Shown {
    pub address: IpAddr,
    pub certificate: X509,
}

/// Reads the certificate of the server. Nothing that the server says is trusted.
///
/// # Errors
/// If it does not respond, or does not use TLS.
pub(crate) fn certificate(device: &Device, cluster: &str) -> Result<Shown, String> {
    let found = resolve(&device.host).map_err(|error| error.to_string())?;
    let address = *found.first().ok_or("its name does not resolve")?;
    let at = SocketAddr::new(address, device.port);
    let certificate = ask(at, cluster).map_err(|error| error.to_string())?;
    Ok(Shown {
        address,
        certificate,
    })
}

fn ask(at: SocketAddr, cluster: &str) -> io::Result<X509> {
    let mut stream = TcpStream::connect_timeout(&at, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let begin = [(SEQUENCE, &[0, 0, 0, 1][..]), (CLUSTER, cluster.as_bytes())];
    stream.write_all(&message(PREINIT, &begin))?;
    if !offers_tls(&read_message(&mut stream)?) {
        return Err(io::Error::other("it does not use TLS"));
    }
    stream.write_all(&message(STARTTLS, &[(SEQUENCE, &[0, 0, 0, 2])]))?;
    let shown = Arc::new(Mutex::new(None));
    let seen = Arc::clone(&shown);
    let mut connector = SslConnector::builder(SslMethod::tls_client())?;
    connector.set_verify_callback(SslVerifyMode::PEER, move |_, context| {
        if context.error_depth() == 0 {
            let certificate = context.current_cert().map(ToOwned::to_owned);
            *seen.lock().unpoisoned() = certificate;
        }
        true
    });
    let connector = connector.build().configure()?;
    let connector = connector
        .use_server_name_indication(false)
        .verify_hostname(false);
    // The server ends the connection, as it gets no certificate.
    let connected = connector.connect("qnetd", stream);
    let certificate = shown.lock().unpoisoned().take();
    certificate.ok_or_else(|| match connected {
        Err(error) => io::Error::other(error.to_string()),
        Ok(_) => io::Error::other("it shows no certificate"),
    })
}

/// A message: number, length, and fields with number and length.
fn message(number: u16, fields: &[(u16, &[u8])]) -> Vec<u8> {
    let mut body = Vec::new();
    for (number, value) in fields {
        body.extend(number.to_be_bytes());
        body.extend(u16::try_from(value.len()).unwrap_or(u16::MAX).to_be_bytes());
        body.extend(*value);
    }
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    [&number.to_be_bytes()[..], &length.to_be_bytes(), &body].concat()
}

/// Reads the fields of the answer.
fn read_message(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut number, mut length) = ([0; 2], [0; 4]);
    stream.read_exact(&mut number)?;
    stream.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length);
    if u16::from_be_bytes(number) != PREINIT_REPLY || length > MESSAGE_MAX {
        return Err(io::Error::other("it is not a QNetd server"));
    }
    let mut body = Vec::new();
    stream.take(length.into()).read_to_end(&mut body)?;
    Ok(body)
}

fn offers_tls(mut fields: &[u8]) -> bool {
    while let Some((head, rest)) = fields.split_first_chunk::<4>() {
        let [high, low, long, short] = *head;
        let length = usize::from(u16::from_be_bytes([long, short]));
        let Some((value, rest)) = rest.split_at_checked(length) else {
            return false;
        };
        if u16::from_be_bytes([high, low]) == TLS {
            return value != [0];
        }
        fields = rest;
    }
    false
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use crate::test_support::AssertText as _;

    fn answer(tls: u8) -> Vec<u8> {
        message(PREINIT_REPLY, &[(SEQUENCE, &[0, 0, 0, 1]), (TLS, &[tls])])
    }

    #[test]
    fn answers_are_read() {
        for (tls, offers) in [(0, false), (1, true), (2, true)] {
            let fields = read_message(&mut &*answer(tls)).unwrap();
            assert_eq!(offers_tls(&fields), offers);
        }
        for broken in [&[0; 6][..], &[0, 1, 9, 9, 9, 9], &[0, 1]] {
            assert!(read_message(&mut &*broken).is_err());
        }
        assert!(!offers_tls(&[0, 2, 0, 9, 1]) && !offers_tls(&[0, 2]));
    }

    #[test]
    fn server_without_tls_is_named() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 21];
            stream.read_exact(&mut request).unwrap();
            stream.write_all(&answer(0)).unwrap();
            request
        });
        let error = ask(at, "lab").unwrap_err();
        error.assert_is("it does not use TLS");
        let request = *b"\0\0\0\0\0\x0f\0\0\0\x04\0\0\0\x01\0\x01\0\x03lab";
        assert_eq!(server.join().unwrap(), request);
    }
}
