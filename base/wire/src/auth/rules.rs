//! The table that says who may call each gRPC method.

use std::collections::BTreeMap;

use super::{denial::Denied, grant::GrantKind, principal::Principal};

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Every caller, also one without a certificate.
    Open,
    /// Every caller with a valid certificate.
    AnyNode,
    /// Callers with a grant of one of these kinds.
    AnyOf(&'static [GrantKind]),
}

/// The rules of a server, by service and method. A method without a rule is denied to every
/// [`Principal`].
#[derive(Clone, Debug, Default)]
pub struct Rules(BTreeMap<&'static str, BTreeMap<&'static str, Rule>>);

impl Rules {
    /// Creates a table that denies everything.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the rule of `methods`. `service` is the full name, which includes the package.
    #[must_use]
    pub fn allow(mut self, service: &'static str, methods: &[&'static str], rule: Rule) -> Self {
        self.0.entry(service).or_default().extend(methods.iter().map(|method| (*method, rule)));
        self
    }

    /// Adds the rules of `other`, which take precedence.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        for (service, methods) in other.0 {
            self.0.entry(service).or_default().extend(methods);
        }
        self
    }

    /// Returns the rule of a method.
    #[must_use]
    pub fn get(&self, service: &str, method: &str) -> Option<Rule> {
        self.0.get(service)?.get(method).copied()
    }

    /// Lists the service, method and rule of every entry.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, Rule)> {
        self.0.iter().flat_map(|(service, methods)| {
            methods.iter().map(|(method, rule)| (*service, *method, *rule))
        })
    }

    /// Checks that `principal` may call the method.
    pub(crate) fn check(
        &self,
        principal: &Principal,
        service: &str,
        method: &str,
    ) -> Result<(), Denied> {
        let allowed: &[GrantKind] = match self.get(service, method) {
            Some(Rule::Open) => return Ok(()),
            _ if principal.is_anonymous() => {
                return Err(Denied(format!(
                    "{principal} may not call {service}/{method}: join the cluster first"
                )));
            }
            Some(Rule::AnyNode) => return Ok(()),
            Some(Rule::AnyOf(kinds)) if principal.has_any(kinds) => return Ok(()),
            Some(Rule::AnyOf(kinds)) => kinds,
            None => &[],
        };
        principal.require(allowed, &format!("call {service}/{method}"))
    }
}
