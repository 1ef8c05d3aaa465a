//! Chooses the proxy for a URL from the environment, by the conventions of curl and most other programs.

use std::net::IpAddr;

use reqwest::Url;

/// Looks up a variable of the environment.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Chooses the proxy for a URL from environment variables such as `https_proxy`, or returns `None` for a direct
/// connection. An error never quotes a variable's value, which may hold a password.
pub(super) fn proxy_for(url: &Url, variables: Variables<'_>) -> Result<Option<Url>, String> {
    let first_set = |names: &[&'static str]| {
        names
            .iter()
            .find_map(|name| Some((*name, variables(name).filter(|value| !value.trim().is_empty())?)))
    };
    let own = match url.scheme() {
        "https" => ["https_proxy", "HTTPS_PROXY"],
        _ => ["http_proxy", "HTTP_PROXY"],
    };
    let Some((name, value)) = first_set(&own).or_else(|| first_set(&["all_proxy", "ALL_PROXY"])) else {
        return Ok(None);
    };
    let host = url
        .host_str()
        .unwrap_or_default()
        .trim_matches(['[', ']'])
        .trim_end_matches('.')
        .to_ascii_lowercase();
    let exceptions = first_set(&["no_proxy", "NO_PROXY"])
        .map(|(_, list)| list.to_ascii_lowercase())
        .unwrap_or_default();
    let mut entries = exceptions
        .split([',', ' ', '\t'])
        .chain(["localhost", "127.0.0.0/8", "::1"]);
    if entries.any(|entry| covers(entry, &host, url.port_or_known_default().unwrap_or_default())) {
        return Ok(None);
    }
    let scheme = if value.contains("://") { "" } else { "http://" };
    match Url::parse(&format!("{scheme}{}", value.trim())) {
        Ok(proxy) if matches!(proxy.scheme(), "http" | "https") => Ok(Some(proxy)),
        _ => Err(format!(
            "the variable {name} names no HTTP proxy: write http://HOST:PORT, or add the host to no_proxy"
        )),
    }
}

/// Whether an entry of `no_proxy` covers a host and its port.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    let entry = match entry.rsplit_once(':') {
        Some((name, only)) if name.ends_with(']') || !name.contains(':') => {
            if only.parse() != Ok(port) {
                return false;
            }
            name
        }
        _ => entry,
    };
    if let Some(start) = entry.strip_suffix('*') {
        return host.starts_with(start);
    }
    let Ok(address) = host.parse::<IpAddr>() else {
        let domain = entry.trim_start_matches(['*', '.']).trim_end_matches('.');
        return !domain.is_empty()
            && host
                .strip_suffix(domain)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    };
    if entry.ends_with('.') {
        return host.starts_with(entry);
    }
    let (network, length) = entry
        .split_once('/')
        .map_or((entry, None), |(network, length)| (network, Some(length)));
    let (equal_bits, all) = match (address, network.trim_matches(['[', ']']).parse()) {
        (IpAddr::V4(one), Ok(IpAddr::V4(other))) => ((one.to_bits() ^ other.to_bits()).leading_zeros(), 32),
        (IpAddr::V6(one), Ok(IpAddr::V6(other))) => ((one.to_bits() ^ other.to_bits()).leading_zeros(), 128),
        _ => return false,
    };
    length
        .map_or(Ok(all), str::parse)
        .is_ok_and(|length| equal_bits >= length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(url: &str, environment: &[(&str, &str)]) -> Result<Option<String>, String> {
        let variables = |name: &str| {
            environment
                .iter()
                .find(|(set, _)| *set == name)
                .map(|(_, value)| (*value).to_owned())
        };
        Ok(proxy_for(&url.parse().unwrap(), &variables)?.map(|proxy| proxy.host_str().unwrap().to_owned()))
    }

    #[test]
    fn each_scheme_has_its_own_variable() {
        assert_eq!(chosen("http://a.test/", &[("HTTPS_PROXY", "secure")]), Ok(None));
        assert_eq!(chosen("https://a.test/", &[("http_proxy", "plain")]), Ok(None));
        let all = [
            ("ALL_PROXY", "any"),
            ("HTTPS_PROXY", "upper"),
            ("https_proxy", "lower"),
            ("http_proxy", ""),
        ];
        assert_eq!(chosen("https://a.test/", &all), Ok(Some("lower".into())));
        assert_eq!(chosen("http://a.test/", &all), Ok(Some("any".into())));
        let refusal = chosen("http://a.test/", &[("all_proxy", "socks5://me:secret@p")]).unwrap_err();
        assert!(
            refusal.contains("all_proxy names no HTTP proxy") && !refusal.contains("secret"),
            "{refusal}"
        );
    }

    #[test]
    fn the_no_proxy_variable_matches_domains_networks_and_ports() {
        for (list, direct, proxied) in [
            ("corp.test", "files.corp.test", "notcorp.test"),
            ("x.test, .Corp.test", "CORP.test.", "corp.test.org"),
            ("*.corp.test", "a.b.corp.test", "test"),
            ("10.0.0.0/24", "10.0.0.100", "10.0.1.1"),
            ("10.0.0.1", "10.0.0.1:81", "110.0.0.1"),
            ("10.0.*", "10.0.3.4", "10.1.0.0"),
            ("fd00::/8", "[fd12::1]", "[fe00::1]"),
            ("[fd00::1]:81", "[fd00::1]:81", "[fd00::1]"),
            ("corp.test:80", "corp.test", "corp.test:81"),
            (",", "127.0.0.2", "a.test"),
            ("", "[::1]:81", "localhost.test"),
        ] {
            let is_direct =
                |host| chosen(&format!("http://{host}/"), &[("http_proxy", "p"), ("NO_PROXY", list)]) == Ok(None);
            assert_eq!([direct, proxied].map(is_direct), [true, false], "{list}");
        }
        assert_eq!(
            chosen("http://a.test/", &[("http_proxy", "p"), ("no_proxy", "*")]),
            Ok(None)
        );
    }
}
