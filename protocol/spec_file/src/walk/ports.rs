//! Parses the spec keys `ports` and `service`.

use std::net::{IpAddr, Ipv4Addr};

use super::super::document::{Element, ElementValue};
use super::super::keys::{self, MemberKeys, ServiceKeys};
use super::super::values::SpecReader;
use pando_protocol::spec::{IpNetwork, NamedPort, ProxyProtocol, ServiceSpec};

impl SpecReader<'_> {
    pub fn named_ports(&mut self, element: &Element) -> Option<Vec<NamedPort>> {
        let mut ports = Vec::new();
        for entry in self
            .table(element, "a table such as { http = \"auto\", admin = 9000 }")?
            .entries()
        {
            let number = match &entry.element.value {
                ElementValue::Text(word) if word.eq_ignore_ascii_case("auto") => None,
                _ if let Some(number @ 1..=65_535) = self.number(&entry.element) => u16::try_from(number).ok(),
                _ => {
                    self.wrong(&entry.element, "\"auto\", or a number from 1 to 65535 without quotes");
                    None
                }
            };
            ports.push(NamedPort {
                name: entry.key.to_ascii_lowercase(),
                number,
            });
        }
        ports.sort();
        Some(ports)
    }

    pub fn service(&mut self, element: &Element, MemberKeys { process, .. }: &mut MemberKeys) -> Option<()> {
        if self.number(element).is_some() {
            let port = self.integer(element, 1..=u16::MAX)?;
            process.service = Some(Box::new(ServiceSpec {
                port,
                ..Default::default()
            }));
            return Some(());
        }
        let earlier = self.findings.len();
        let (
            ServiceKeys {
                service,
                allow,
                proxy_protocol,
            },
            fields,
        ) = self.subtable(
            element,
            "service",
            keys::SERVICE,
            "a table such as { port = 18080, to = \"http\" }",
        )?;
        if self.findings.len() == earlier && fields.get("port").is_none() {
            self.refuse(
                &element.span,
                "the service has no port: add one for its clients, such as port = 18080",
            );
        }
        (self.findings.len() == earlier).then(|| {
            process.service = Some(Box::new(service));
            process.allowed_clients = allow.into();
            process.proxy_protocol = proxy_protocol;
        })
    }

    /// A single network needs no array.
    pub fn networks(&mut self, element: &Element) -> Option<Vec<IpNetwork>> {
        let items = match element.value {
            ElementValue::Text(_) => std::slice::from_ref(element),
            _ => self.array(element, "an array of networks such as [\"10.0.0.0/8\"]")?,
        };
        if items.is_empty() {
            self.refuse(
                &element.span,
                "the list is empty, so nobody could connect: name a network, or remove allow",
            );
        }
        let mut networks = Vec::new();
        for item in items {
            let texts = match self.text(item, "a network such as \"10.0.0.0/8\"") {
                Some("localhost") => vec!["127.0.0.0/8", "::1"],
                other => Vec::from_iter(other),
            };
            for text in texts {
                networks.extend(text.parse::<IpNetwork>().map_err(|why| self.refuse(&item.span, why)));
            }
        }
        Some(networks)
    }

    pub fn proxy_protocol(&mut self, element: &Element) -> Option<ProxyProtocol> {
        match element.value {
            ElementValue::Boolean(false) => None,
            ElementValue::Boolean(true) | ElementValue::Integer(1) => Some(ProxyProtocol::V1),
            ElementValue::Integer(2) => Some(ProxyProtocol::V2),
            _ => self.choice(element, &[("v1", ProxyProtocol::V1), ("v2", ProxyProtocol::V2)]),
        }
    }

    pub fn port_name(&mut self, element: &Element) -> Option<String> {
        self.text(element, "a name from the key ports, such as \"http\"")
            .map(str::to_ascii_lowercase)
    }

    pub fn ip_address(&mut self, element: &Element) -> Option<IpAddr> {
        const EXPECTED: &str = "an IP address without a port, such as \"0.0.0.0\" for all interfaces";
        let address = match self.text(element, EXPECTED)?.trim() {
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
            text => text.trim_matches(['[', ']']).parse().ok(),
        };
        if address.is_none() {
            self.wrong(element, EXPECTED);
        }
        address
    }
}
