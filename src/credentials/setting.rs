//! The settings of `sigv4`, `oauth2` and `azuread`, with the variables of the environment that they follow.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::base::secret::Secret;
use crate::credentials::secret_source::SecretSource;
use crate::wire::http::url::Url;

/// The service from which an endpoint's expiring credentials are fetched, with its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Issuer {
    Aws(Aws),
    OAuth2(OAuth2),
    Azure(Azure),
}

impl Issuer {
    /// Returns the secrets that may lie in files.
    pub fn secrets(&mut self) -> Vec<&mut SecretSource> {
        match self {
            Issuer::Aws(Aws { keys: Some((id, secret)), .. })
            | Issuer::OAuth2(OAuth2 { client_id: id, client_secret: secret, .. }) => {
                vec![id, secret]
            }
            Issuer::Azure(Azure {
                identity: AzureIdentity::Application { secret, .. }, ..
            }) => vec![secret],
            Issuer::Aws(_) | Issuer::Azure(_) => Vec::new(),
        }
    }
}

/// Variables of the process. An empty one counts as unset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment(pub BTreeMap<String, Secret>);

impl Environment {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|it| it.0.as_str()).filter(|it| !it.is_empty())
    }

    /// Returns the first of these that is set.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }
}

/// An endpoint's `sigv4` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aws {
    pub region: Option<String>,
    /// Access key and secret key.
    pub keys: Option<(SecretSource, SecretSource)>,
    pub profile: Option<String>,
    pub role_arn: Option<String>,
    pub external_id: Option<Secret>,
    pub uses_fips: bool,
    pub service: String,
    pub environment: Environment,
}

/// An endpoint's `oauth2` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OAuth2 {
    pub client_id: SecretSource,
    pub client_secret: SecretSource,
    pub token_url: Url,
    /// Form fields of the token request, except the client's ID and secret.
    pub fields: Vec<(String, Secret)>,
}

/// An endpoint's `azuread` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Azure {
    pub identity: AzureIdentity,
    /// URL of the cloud's login server.
    pub authority: String,
    pub scope: String,
    pub environment: Environment,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AzureIdentity {
    Application {
        tenant_id: String,
        client_id: String,
        secret: SecretSource,
    },
    Workload {
        tenant_id: String,
        client_id: String,
        token_file: PathBuf,
    },
    /// Without an id it is the machine's own identity.
    Managed {
        client_id: Option<String>,
    },
}
