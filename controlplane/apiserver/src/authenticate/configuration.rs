//! The OpenID Connect providers and the rules for anonymous requests, from an AuthenticationConfiguration or from the
//! `--oidc-*` flags.

use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use trierarch_api::{Path, Problems};

use super::oidc::Issuer;
use super::oidc::config::{ClaimMappings, ClaimRule, IssuerConfig, JwtAuthenticator, Mapping};
use super::oidc::jwt::{ALGORITHMS, Algorithm};
use super::oidc::keys::KeySet;
use crate::external::{ConfigError, OidcOptions, ReadText, file};

const ISSUERS_MAX: usize = 64;

/// A validated configuration. The default has no providers and allows anonymous requests.
#[derive(Default)]
pub(crate) struct Authentication {
    issuers: Vec<Issuer>,
    anonymous: Option<Anonymous>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Document {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    jwt: Vec<JwtAuthenticator>,
    anonymous: Option<Anonymous>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Anonymous {
    enabled: bool,
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    path: String,
}

impl Authentication {
    /// Parses the text of the file at `path`. Providers that are also in `previous` keep their keys, so that a reload
    /// works while a provider is down.
    pub(crate) fn parse(
        path: &std::path::Path,
        text: &str,
        service_account_issuer: &str,
        previous: &Self,
    ) -> Result<Self, ConfigError> {
        let document = file::parse(path, text, "AuthenticationConfiguration")?;
        Self::new(document, &ALGORITHMS, service_account_issuer, previous)
            .map_err(|why| ConfigError::invalid(path, why))
    }

    pub(crate) fn from_flags(
        options: &OidcOptions,
        service_account_issuer: &str,
        read: ReadText,
    ) -> Result<Self, ConfigError> {
        let parse_algorithm = |name: &String| {
            let algorithm = ALGORITHMS.into_iter().find(|algorithm| algorithm == name);
            algorithm
                .ok_or_else(|| ConfigError::OidcFlags(format!("{name:?} is not one of [{}]", ALGORITHMS.join(", "))))
        };
        let algorithms = match options.signing_algorithms.as_slice() {
            [] => vec!["RS256"],
            names => names.iter().map(parse_algorithm).collect::<Result<_, _>>()?,
        };
        let mut authenticator = authenticator_of(options);
        if let Some(path) = &options.ca_file {
            authenticator.issuer.certificate_authority = file::read_text(path, read)?;
            if !authenticator.issuer.certificate_authority.contains("-----BEGIN") {
                return Err(ConfigError::invalid(path, "it contains no PEM block"));
            }
        }
        let document = Document {
            jwt: vec![authenticator],
            ..Document::default()
        };
        Self::new(document, &algorithms, service_account_issuer, &Self::default()).map_err(ConfigError::OidcFlags)
    }

    fn new(
        document: Document,
        algorithms: &[Algorithm],
        service_account_issuer: &str,
        previous: &Self,
    ) -> Result<Self, String> {
        let mut problems = Problems::default();
        document.validate(service_account_issuer, &mut problems);
        file::report(&problems)?;
        let mut issuers = Vec::new();
        for (index, config) in document.jwt.into_iter().enumerate() {
            let keys = match previous.issuers.iter().find(|old| old.keys.serves(&config.issuer)) {
                Some(old) => Arc::clone(&old.keys),
                None => KeySet::new(&config.issuer)
                    .map_err(|why| format!("jwt[{index}].issuer.certificateAuthority: {why}"))?
                    .into(),
            };
            issuers.push(Issuer {
                config,
                algorithms: algorithms.to_vec(),
                keys,
            });
        }
        Ok(Self {
            issuers,
            anonymous: document.anonymous,
        })
    }

    pub(super) fn issuer(&self, url: &str) -> Option<&Issuer> {
        self.issuers.iter().find(|issuer| issuer.config.issuer.url == url)
    }

    pub(super) fn allows_anonymous(&self, path: &str) -> bool {
        self.anonymous.as_ref().is_none_or(|Anonymous { enabled, conditions }| {
            *enabled && (conditions.is_empty() || conditions.iter().any(|condition| condition.path == path))
        })
    }

    pub(crate) fn key_sets(&self) -> Vec<Arc<KeySet>> {
        self.issuers.iter().map(|issuer| Arc::clone(&issuer.keys)).collect()
    }
}

impl Document {
    fn validate(&self, service_account_issuer: &str, problems: &mut Problems) {
        if self.jwt.len() > ISSUERS_MAX {
            return problems.too_many(&Path::new("jwt"), self.jwt.len(), ISSUERS_MAX);
        }
        for (index, authenticator) in self.jwt.iter().enumerate() {
            let path = Path::new("jwt").index(index);
            authenticator.validate(&path, problems);
            let (url, url_path) = (authenticator.issuer.url.as_str(), path.child("issuer").child("url"));
            if url == service_account_issuer {
                problems.invalid(&url_path, url, "must not be the issuer of service account tokens");
            } else if self.jwt[..index].iter().any(|earlier| earlier.issuer.url == url) {
                problems.duplicate(&url_path, url);
            }
        }
        if let Some(Anonymous {
            enabled: false,
            conditions,
        }) = &self.anonymous
            && !conditions.is_empty()
        {
            problems.forbidden(&Path::new("anonymous").child("conditions"), "requires enabled: true");
        }
    }
}

/// Returns the entry of a configuration file that means the same as the flags, without the CA certificates.
pub(super) fn authenticator_of(options: &OidcOptions) -> JwtAuthenticator {
    let username_prefix = match (options.username_prefix.as_str(), options.username_claim.as_str()) {
        ("-", _) | ("", "email") => String::new(),
        ("", _) => format!("{}#", options.issuer_url),
        (prefix, _) => prefix.to_owned(),
    };
    let mapping = |claim: &str, prefix: String| Mapping {
        claim: claim.to_owned(),
        prefix: Some(prefix),
        ..Mapping::default()
    };
    let rule = |(claim, value): &(String, String)| ClaimRule {
        claim: claim.clone(),
        required_value: value.clone(),
        ..ClaimRule::default()
    };
    JwtAuthenticator {
        issuer: IssuerConfig {
            url: options.issuer_url.clone(),
            audiences: vec![options.client_id.clone()],
            ..IssuerConfig::default()
        },
        claim_validation_rules: options.required_claims.iter().map(rule).collect(),
        claim_mappings: ClaimMappings {
            username: mapping(&options.username_claim, username_prefix),
            groups: mapping(&options.groups_claim, options.groups_prefix.clone()),
            ..ClaimMappings::default()
        },
        user_validation_rules: Vec::new(),
    }
}
