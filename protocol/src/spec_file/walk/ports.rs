//! The values of `ports` and `service`.

use std::net::{IpAddr, Ipv4Addr};

use super::super::document::{Element, ElementValue};
use super::super::keys;
use super::super::values::SpecReader;
use crate::spec::{NamedPort, ServiceSpec};

impl SpecReader<'_> {
    pub fn named_ports(&mut self, element: &Element) -> Option<Vec<NamedPort>> {
        let mut ports = Vec::new();
        for entry in self.table(element, "a table such as { http = \"auto\", admin = 9000 }")?.entries() {
            let number = match &entry.element.value {
                ElementValue::Text(word) if word.eq_ignore_ascii_case("auto") => None,
                ElementValue::Integer(number @ 1..=65_535) => u16::try_from(*number).ok(),
                _ => {
                    self.wrong(&entry.element, "\"auto\", or a number from 1 to 65535 without quotes");
                    None
                }
            };
            ports.push(NamedPort { name: entry.key.to_ascii_lowercase(), number });
        }
        ports.sort();
        Some(ports)
    }

    pub fn service(&mut self, element: &Element) -> Option<Box<ServiceSpec>> {
        if let ElementValue::Integer(_) = element.value {
            return Some(Box::new(ServiceSpec { port: self.integer(element, 1..=u16::MAX)?, ..Default::default() }));
        }
        let earlier = self.findings.len();
        let (service, fields) =
            self.subtable(element, "service", keys::SERVICE, "a table such as { port = 18080, to = \"http\" }")?;
        if self.findings.len() == earlier && fields.get("port").is_none() {
            self.refuse(&element.span, "the service has no port: add one for its clients, such as port = 18080");
        }
        (self.findings.len() == earlier).then(|| Box::new(service))
    }

    pub fn port_name(&mut self, element: &Element) -> Option<String> {
        self.text(element, "a name from the key ports, such as \"http\"").map(str::to_ascii_lowercase)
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
