//! The domain under which each endpoint has a host name.

use axum::http::Uri;
use federation_client::{ClientError, ClientResult};
use specs::wire::endpoint::AppsAddress;

/// Browsers and curl resolve every name under it to this machine.
const LOCALHOST: &str = "localhost";
const LABEL_BYTES_MAX: usize = 63;
/// A host name has 253 bytes, of which an endpoint's label and its dot may take 64.
const DOMAIN_BYTES_MAX: usize = 189;

#[derive(Debug, Clone)]
pub(crate) struct AppsDomain {
    /// In lower case, with a leading dot.
    suffix: String,
    /// Endpoints have the scheme and the port of the page.
    page: Uri,
    /// Where a browser signs in, such as `https://gpu.example.org`.
    pub(crate) page_origin: String,
}

impl AppsDomain {
    /// Without a name, the domain is `localhost`.
    pub(crate) fn new(name: Option<&str>, page_origin: String) -> ClientResult<Self> {
        let given = name.unwrap_or(LOCALHOST);
        let name = given.trim_start_matches("*.").trim_end_matches('.').to_ascii_lowercase();
        if !is_domain(&name) {
            return Err(ClientError::usage(format!("`{given}` is not a domain name")).with_hint(
                "--apps-domain takes a name without a scheme and a port, such as apps.example.net",
            ));
        }
        let page = page_origin.parse().unwrap_or_default();
        let domain = Self { suffix: format!(".{name}"), page, page_origin };
        let page_host = domain.page.host().unwrap_or_default();
        if domain.label_of(page_host).is_some() {
            let message = format!("the page's host {page_host} is under the apps domain {name}");
            return Err(ClientError::usage(message)
                .with_hint("jobs answer for all names under --apps-domain; choose another one"));
        }
        Ok(domain)
    }

    pub(crate) fn name(&self) -> &str {
        &self.suffix[1..]
    }

    pub(crate) fn is_local(&self) -> bool {
        self.suffix.rsplit('.').next() == Some(LOCALHOST)
    }

    /// The part of a `Host` header before this domain. It need not be a valid label.
    pub(crate) fn label_of(&self, host: &str) -> Option<String> {
        let name = host.split(':').next()?.trim_end_matches('.').to_ascii_lowercase();
        name.strip_suffix(&self.suffix).map(str::to_owned)
    }

    /// The origin of an endpoint, as browsers write it.
    pub(crate) fn origin(&self, label: &str) -> String {
        let scheme = self.page.scheme_str().unwrap_or_default();
        format!("{scheme}://{label}.{}", self.address().authority)
    }

    pub(crate) fn address(&self) -> AppsAddress {
        let is_https = self.page.scheme_str() == Some("https");
        let default_port = if is_https { 443 } else { 80 };
        let port = self.page.port_u16().filter(|port| *port != default_port);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        AppsAddress { is_https, authority: format!("{}{port}", self.name()) }
    }
}

fn is_label(text: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

fn is_domain(name: &str) -> bool {
    // A browser takes a name that ends in a number for an IP address.
    let ends_in_number = name.rsplit('.').next().is_some_and(|last| last.parse::<u32>().is_ok());
    name.len() <= DOMAIN_BYTES_MAX && name.split('.').all(is_label) && !ends_in_number
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(name: &str) -> ClientResult<AppsDomain> {
        AppsDomain::new(Some(name), "https://gpu.example.org".into())
    }

    #[test]
    fn every_spelling_of_a_host_has_the_same_label() {
        let domain = domain("*.Apps.example.").unwrap();
        for host in ["chat.apps.example", "CHAT.apps.Example:8443", "chat.apps.example.:443"] {
            assert_eq!(domain.label_of(host).as_deref(), Some("chat"), "{host}");
        }
        for host in ["apps.example", "chatapps.example", "chat.apps.example.org", "[::1]:7170"] {
            assert_eq!(domain.label_of(host), None, "{host}");
        }
    }

    #[test]
    fn an_endpoint_has_the_scheme_and_the_port_of_the_page() {
        assert_eq!(domain("apps.example").unwrap().origin("chat"), "https://chat.apps.example");
        let local = AppsDomain::new(None, "http://127.0.0.1:7170".into()).unwrap();
        assert_eq!(local.origin("chat"), "http://chat.localhost:7170");
    }

    #[test]
    fn a_malformed_domain_or_one_above_the_page_is_refused() {
        for name in ["", "https://apps.example", "apps.example:443", "10.0.0.1", "example.org"] {
            assert!(domain(name).is_err(), "{name}");
        }
    }
}
