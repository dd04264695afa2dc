//! Tests of the proxy clients against scripted responses, without sockets.

use super::fuzz::{PASSWORD, run};
use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};

const HTTP_OK: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";
const SOCKS_OK: &[u8] = b"\x05\0\0\x01\0\0\0\0\0\0";

/// A network whose connections deliver `response` in one segment.
#[derive(Debug, Default)]
struct Scripted {
    response: Mutex<Vec<u8>>,
    /// The address and the far end of the latest connection.
    dialled: Mutex<Option<(String, DuplexStream)>>,
}

impl Network for Scripted {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        let address = address.to_owned();
        Box::pin(async move {
            let (near, mut far) = duplex(1 << 16);
            tokio::task::yield_now().await;
            let response = self.response.lock().unwrap().clone();
            far.write_all(&response).await?;
            far.shutdown().await?;
            *self.dialled.lock().unwrap() = Some((address, far));
            let (reader, writer) = split(near);
            Ok(Stream { reader: Box::new(reader), writer: Box::new(writer), from: String::new() })
        })
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

/// Dials `address` through the proxy at `url`. Returns the bytes that the proxy received.
async fn request_for(url: &str, address: &str, response: &[u8]) -> Vec<u8> {
    let response = [response, b"hello"].concat().into();
    let inner = Arc::new(Scripted { response, ..Scripted::default() });
    let mut stream = Proxy::new(url).unwrap().wrap(inner.clone()).dial(address).await.unwrap();
    let (mut tunnel, mut request) = (Vec::new(), Vec::new());
    stream.reader.read_to_end(&mut tunnel).await.unwrap();
    assert_eq!(tunnel, b"hello", "bytes in the same segment as the response are kept");
    drop(stream);
    let (_, mut far) = inner.dialled.lock().unwrap().take().unwrap();
    far.read_to_end(&mut request).await.unwrap();
    request
}

#[tokio::test(start_paused = true)]
async fn http_tunnel_keeps_first_bytes() {
    let start = |target| format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: holm");
    let request = request_for("proxy:3128", "[::1]:443", HTTP_OK).await;
    assert_eq!(request, format!("{}\r\n\r\n", start("[::1]:443")).as_bytes());
    // The credentials are the example of RFC 7617.
    let request = request_for("http://Aladdin:open%20sesame@proxy", "hub:7600", HTTP_OK).await;
    let header = "Proxy-Authorization: Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==";
    assert_eq!(request, format!("{}\r\n{header}\r\n\r\n", start("hub:7600")).as_bytes());
}

#[tokio::test(start_paused = true)]
async fn socks_tunnel_keeps_first_bytes() {
    let ipv6 = [&b"\x04"[..], &[0; 15], b"\x01"].concat();
    for (host, encoded) in
        [("hub", &b"\x03\x03hub"[..]), ("1.2.3.4", &[1, 1, 2, 3, 4]), ("[::1]", &ipv6)]
    {
        let response = [b"\x05\0", SOCKS_OK].concat();
        let request = request_for("socks5://proxy", &format!("{host}:443"), &response).await;
        assert_eq!(request, [b"\x05\x01\0\x05\x01\0", encoded, b"\x01\xbb"].concat(), "{host}");
    }
    let response = [b"\x05\x02\x01\0", SOCKS_OK].concat();
    let request = request_for("socks5://me:p@s:%2f%z@proxy", "h:1", &response).await;
    assert_eq!(request, b"\x05\x02\0\x02\x01\x02me\x07p@s:/%z\x05\x01\0\x03\x01h\0\x01");
}

#[test]
fn response_variants_open_tunnel() {
    let ipv6 = [&b"\x05\0\x05\0\0\x04"[..], &[0; 18]].concat();
    for (url, response) in [
        ("http://p", &b"HTTP/1.0 200\n\n"[..]),
        ("http://p", b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 OK\r\nContent-Length: 9\r\n\r\n"),
        ("socks5://p", b"\x05\0\x05\0\0\x03\x02ab\0\0"),
        ("socks5://u:p@p", &ipv6),
    ] {
        let outcome = run(&Proxy::new(url).unwrap(), &[response, b"\r\n!"].concat(), usize::MAX);
        assert_eq!(outcome, Ok(b"\r\n!".to_vec()), "{response:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_names_code_but_no_password() {
    let oversized = [b"HTTP/1.1 200 ", &[b'a'; http::HEAD_BYTES_MAX][..], b"\n\n"].concat();
    let error = run(&Proxy::new("p").unwrap(), &oversized, usize::MAX).unwrap_err();
    assert!(error.contains("invalid response"), "{error}");
    for (scheme, response, expected) in [
        ("http", &b"HTTP/1.1 407 sesame is wrong\r\n"[..], "status 407 (authentication required)"),
        ("http", b"HTTP/1.0 403 Forbidden\r\n\r\n", "status 403 (forbidden)"),
        ("http", b"HTTP/1.1 200 OK\r\n", "closed the connection"),
        ("http", b"\x05", "invalid response"),
        ("socks5", b"\x05\xff", "SOCKS method 255"),
        ("socks5", b"\x05\x02\x01\x01", "rejected the user name or the password"),
        ("socks5", b"\x05\0\x05\x05", "SOCKS error 5 (connection refused)"),
        ("socks5", b"HTTP/1.1 400", "invalid response"),
    ] {
        let inner =
            Arc::new(Scripted { response: response.to_vec().into(), ..Scripted::default() });
        let proxy = Proxy::new(&format!("{scheme}://me:{PASSWORD}@p:1")).unwrap();
        assert!(format!("{proxy:?}").contains("Credentials { .. }"));
        let error = proxy.wrap(inner).dial("hub:7600").await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("the proxy {scheme}://p:1 ")), "{error}");
        assert!(error.contains(expected) && !error.contains(PASSWORD), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_login_backs_off_until_accepted() {
    let socks_ok = [b"\x05\x02\x01\0", SOCKS_OK].concat();
    for (url, rejection, success) in [
        ("http://u:p@p", &b"HTTP/1.1 407"[..], HTTP_OK),
        ("http://u:p@p", b"HTTP/1.1 401", HTTP_OK),
        ("socks5://u:p@p", b"\x05\x02\x01\x01", &socks_ok),
        ("socks5://u:p@p", b"\x05\xff", &socks_ok),
    ] {
        let inner = Arc::new(Scripted { response: rejection.to_vec().into(), ..<_>::default() });
        let (network, mut attempts) = (Proxy::new(url).unwrap().wrap(inner.clone()), Vec::new());
        for second in 0..3_070 {
            let error = network.dial(&format!("host{second}:1")).await.unwrap_err();
            assert!(error.to_string().ends_with("check the credentials"), "{error}");
            attempts.extend(inner.dialled.lock().unwrap().take().map(|_| second));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(attempts, [0, 10, 30, 70, 150, 310, 630, 1_270, 2_170]);
        *inner.response.lock().unwrap() = success.to_vec();
        let (retry, concurrent) = tokio::join!(network.dial("a:1"), network.dial("b:1"));
        assert!(retry.is_ok() && concurrent.is_err(), "one retry at a time");
        network.dial("b:1").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn island_and_exceptions_bypass_proxy() {
    let inner = Arc::new(Scripted { response: HTTP_OK.to_vec().into(), ..Scripted::default() });
    let network = Proxy::new("proxy:1").unwrap().no_proxy("near").unwrap().wrap(inner.clone());
    let dialled = async |address: &str| {
        network.dial(address).await.unwrap();
        inner.dialled.lock().unwrap().take().unwrap().0
    };
    network.set_island_addresses(&["a:1".into()].into());
    let first_hops = [dialled("a:1").await, dialled("a:2").await, dialled("near:1").await];
    assert_eq!(first_hops, ["a:1", "proxy:1", "near:1"]);
    network.set_island_addresses(&BTreeSet::new());
    assert_eq!(dialled("a:1").await, "proxy:1");
    for address in ["a\r\nX: y:1", "a b:1", "é:1", "a", &format!("{}:1", "a".repeat(256))] {
        let error = network.dial(address).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{address:?}");
    }
}

#[test]
fn exceptions_match_domains_and_ranges() {
    for (list, excepted, proxied) in [
        ("Example.com", "a.EXAMPLE.com.:1", "badexample.com:1"),
        ("x, .example.com", "example.com:1", "example.com.org:1"),
        ("x *.example.com:443", "a.b.example.com:443", "a.example.com:7600"),
        ("10.1.0.0/16", "10.1.255.3:1", "10.2.0.1:1"),
        ("0.0.0.0/0", "1.2.3.4:1", "[::1]:1"),
        ("::/0", "[fd00::1]:1", "name:1"),
        ("::1", "[0:0::1]:1", "[::2]:1"),
        ("1.2.3.4:5", "1.2.3.4:5", "1.2.3.5:5"),
    ] {
        let proxy = Proxy::new("p").unwrap().no_proxy(list).unwrap();
        assert!(!proxy.applies_to(excepted) && proxy.applies_to(proxied), "{list}");
    }
    assert!(!Proxy::new("p").unwrap().no_proxy("*").unwrap().applies_to("any:1"));
    for list in ["10.0.0.0/33", "10.*", "a:b", "http://u:sesame@a"] {
        let error = Proxy::new("p").unwrap().no_proxy(list).unwrap_err().to_string();
        assert!(error.starts_with("invalid exception") && !error.contains(PASSWORD), "{error}");
    }
}

#[test]
fn url_is_normalized_or_rejected() {
    for (url, normalized) in [
        (" HTTP://Proxy:3128/\r\n", "http://proxy:3128"),
        ("proxy", "http://proxy:80"),
        ("socks5h://u:p@[::1]", "socks5://[::1]:1080"),
    ] {
        assert_eq!(Proxy::new(url).unwrap().to_string(), normalized);
    }
    let long = format!("socks5://u:sesame{}@p", "a".repeat(250));
    for (url, expected) in [
        ("https://u:sesame@p", "TLS"),
        ("socks4://p", "scheme"),
        ("http://u:sesame", "malformed"),
        ("http://p:0", "malformed"),
        ("http://p/proxy.pac", "malformed"),
        ("", "malformed"),
        ("http://:sesame@p", "empty"),
        ("http://a%3Ab:sesame@p", "colon"),
        (&long, "255 bytes"),
    ] {
        let error = Proxy::new(url).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains(PASSWORD), "{url}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_forbidden_target_is_a_refusal() {
    for (url, response, expected) in [
        ("http://p", &b"HTTP/1.1 403 Forbidden\r\n\r\n"[..], true),
        ("http://p", b"HTTP/1.1 503 Unavailable\r\n\r\n", false),
        ("socks5://p", b"\x05\0\x05\x02", true),
        ("socks5://p", b"\x05\0\x05\x05", false),
    ] {
        let inner = Scripted { response: response.to_vec().into(), ..Scripted::default() };
        let network = Proxy::new(url).unwrap().wrap(Arc::new(inner));
        let error = network.dial("hub:7600").await.unwrap_err();
        assert_eq!(is_refusal(&error), expected, "{error}");
    }
}

#[test]
fn silence_is_blamed_on_proxy_only_if_it_is_used() {
    let proxy = Proxy::new("http://me:sesame@p:1").unwrap().no_proxy("near").unwrap();
    let network = proxy.wrap(Arc::new(Scripted::default()));
    let hint = |address| crate::link::dial::proxy_hint(&*network, address);
    assert!(hint("far:1").starts_with(" through the proxy http://p:1;"));
    assert_eq!(hint("near:1"), "");
}
