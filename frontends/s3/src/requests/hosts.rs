//! Finds the bucket in a host-style address.

use s3s::{
    S3Result,
    host::{S3Host, VirtualHost},
};

/// The gateway's domains. Under any other name, a request has its bucket in the path.
#[derive(Clone)]
pub(crate) struct Hosts {
    /// In lower case, the longest first.
    domains: Vec<String>,
}

impl Hosts {
    pub(crate) fn new(domains: &[String]) -> Self {
        let all = domains.iter().map(String::as_str).chain(["localhost"]);
        let mut domains: Vec<String> = all.map(normalize).collect();
        domains.sort_by_key(|domain| std::cmp::Reverse(domain.len()));
        Self { domains }
    }

    pub(super) fn bucket(&self, host: &str) -> Option<String> {
        let name = normalize(host.rsplit_once(':').map_or(host, |(name, _port)| name));
        let prefixes = self.domains.iter().filter_map(|domain| name.strip_suffix(domain.as_str()));
        let mut labels = prefixes.filter(|prefix| prefix.is_empty() || prefix.ends_with('.'));
        labels.next()?.strip_suffix('.').map(str::to_owned)
    }
}

fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

impl S3Host for Hosts {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(match self.bucket(host) {
            Some(bucket) => VirtualHost::new(host).with_bucket(bucket),
            None => VirtualHost::new(host),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Hosts;

    #[test]
    fn only_a_name_below_a_domain_is_a_bucket() {
        let hosts = Hosts::new(&["example.com".to_owned(), "S3.example.com".to_owned()]);
        for (host, bucket) in [
            ("a.b.s3.example.com:9000", Some("a.b")),
            ("Data.example.com.", Some("data")),
            ("xs3.example.com", Some("xs3")),
            ("data.localhost:9000", Some("data")),
            ("s3.example.com:9000", None),
            ("gateway.example.net", None),
            ("[::1]", None),
        ] {
            assert_eq!(hosts.bucket(host).as_deref(), bucket, "{host}");
        }
    }
}
