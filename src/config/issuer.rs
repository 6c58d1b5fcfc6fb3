//! `sigv4`, `oauth2` and `azuread` of an endpoint, with Prometheus' keys and its checks. No server is asked.

use std::path::PathBuf;

use super::faults::Faults;
use super::forward_proxy::{self, environment};
use super::headers::is_name;
use super::named_files::NamedFiles;
use super::section::{RefusedKey, Section, text, texts};
use super::tls::{TlsSetting, tls};
use crate::base::secret::Secret;
use crate::credentials::secret_source::{SecretSource, Trimmed};
use crate::credentials::setting::{Aws, Azure, AzureIdentity, Issuer, OAuth2};
use crate::wire::http::forward_proxy::ProxyRules;
use crate::wire::http::url::{Scheme, Url, redacted};

/// The keys of an endpoint that configure credentials which expire and are renewed.
pub const KEYS: &[&str] = &["sigv4", "oauth2", "azuread"];

/// Error message for the OAuth 2.0 settings of the unsupported JWT bearer grant.
const NO_JWT: &str =
    "is not supported: only the grant client_credentials is, with a client's secret";
/// Prometheus' keys under `oauth2` that are not supported, with their error messages.
const REFUSED_OAUTH2: &[RefusedKey] = &[
    ("client_secret_ref", "is not supported: use client_secret_file"),
    ("client_certificate_key", NO_JWT),
    ("client_certificate_key_file", NO_JWT),
    ("client_certificate_key_id", NO_JWT),
    ("client_certificate_key_ref", NO_JWT),
    ("signature_algorithm", NO_JWT),
    ("iss", NO_JWT),
    ("claims", NO_JWT),
    ("audience", "is for the grant jwt-bearer, which is not supported: use endpoint_params"),
];
/// The supported ways to authenticate under `azuread`.
const AZURE_IDENTITIES: [&str; 3] = ["oauth", "managed_identity", "workload_identity"];
/// Error message for an unsupported way to authenticate under `azuread`.
const NO_OTHER_IDENTITY: &str =
    "is not supported: use oauth, managed_identity or workload_identity";
/// Login server and audience of each of Azure's clouds.
const AZURE_CLOUDS: [(&str, [&str; 2]); 3] = [
    ("AzurePublic", ["https://login.microsoftonline.com", "https://monitor.azure.com//.default"]),
    ("AzureChina", ["https://login.chinacloudapi.cn", "https://monitor.azure.cn//.default"]),
    ("AzureGovernment", ["https://login.microsoftonline.us", "https://monitor.azure.us//.default"]),
];
const CLIENT_SECRET: [&str; 2] = ["client_secret", "client_secret_file"];
const AZURE_TOKEN_FILE: &str = "/var/run/secrets/azure/tokens/azure-identity-token";

/// A credential issuer, with the TLS and proxy settings for reaching it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerSetting {
    pub issuer: Issuer,
    pub tls: TlsSetting,
    pub proxies: ProxyRules,
}

/// Reads an endpoint's `sigv4`, `oauth2` or `azuread` section, if it has one.
pub fn from_section(
    endpoint: &Section<'_>,
    named: &NamedFiles,
    faults: &mut Faults,
) -> Option<IssuerSetting> {
    let mut given = ["basic_auth", "authorization", "bearer_token", "bearer_token_file"]
        .iter()
        .chain(KEYS)
        .filter(|key| endpoint.has(key));
    let first = given.next()?;
    for other in given.filter(|key| KEYS.contains(key)) {
        endpoint.fault(other, format_args!("excludes {first}: give one of them"), faults);
    }
    // Like the cloud SDKs in Prometheus, `sigv4` and `azuread` take their proxy only from the
    // environment.
    let of_cloud = |key: &str, issuer, tls, faults: &mut Faults| {
        let proxies =
            forward_proxy::of_environment(&endpoint.path(key), &Secret(String::new()), faults);
        IssuerSetting { issuer, tls, proxies }
    };
    let aws = endpoint.optional_section("sigv4", faults).map(|section| {
        let aws = sigv4(&section, named, faults);
        let ca_file = aws.environment.get("AWS_CA_BUNDLE").map(PathBuf::from);
        of_cloud("sigv4", Issuer::Aws(aws), TlsSetting { ca_file, ..TlsSetting::default() }, faults)
    });
    let azure =
        endpoint.optional_section("azuread", faults).and_then(|it| azuread(&it, named, faults));
    let azure =
        azure.map(|it| of_cloud("azuread", Issuer::Azure(it), TlsSetting::default(), faults));
    let oauth2 =
        endpoint.optional_section("oauth2", faults).and_then(|it| oauth2(&it, named, faults));
    aws.or(azure).or(oauth2)
}

fn sigv4(section: &Section<'_>, named: &NamedFiles, faults: &mut Faults) -> Aws {
    let keys = ["region", "profile", "role_arn", "external_id", "service_name"];
    let secrets = [["access_key", "access_key_file"], ["secret_key", "secret_key_file"]];
    let refused = ["session_name", "tags"]
        .map(|key| (key, "is not supported: the role is assumed without it"));
    section.reject_unknown_keys(
        &[&keys[..], secrets.as_flattened(), &["use_fips_sts_endpoint"]].concat(),
        &refused,
        faults,
    );
    let [region, profile, role_arn, external_id, service] =
        keys.map(|key| section.optional(key, faults));
    let [access, secret] = secrets.map(|keys| optional_secret(section, keys, named, faults));
    let has = |key: &str| section.has(key) || section.has(&format!("{key}_file"));
    for [key, needed] in
        [["access_key", "secret_key"], ["secret_key", "access_key"], ["external_id", "role_arn"]]
    {
        if has(key) && !has(needed) {
            section.fault(key, format_args!("needs {needed}"), faults);
        }
    }
    let access_key = access.as_ref().map(|it| it.text().to_owned());
    for (key, word) in
        [("region", &region), ("access_key", &access_key), ("service_name", &service)]
    {
        if word.as_ref().is_some_and(|it| !is_name(it)) {
            section.fault(key, "is not one word", faults);
        }
    }
    Aws {
        region,
        keys: access.zip(secret),
        profile,
        role_arn,
        external_id: external_id.map(Secret),
        uses_fips: section.is_true("use_fips_sts_endpoint", faults),
        service: service.unwrap_or("aps".into()),
        environment: environment(|name| name.starts_with("AWS_") || name == "HOME"),
    }
}

fn oauth2(section: &Section<'_>, named: &NamedFiles, faults: &mut Faults) -> Option<IssuerSetting> {
    let keys = [
        "client_id",
        "client_id_file",
        "client_secret",
        "client_secret_file",
        "grant_type",
        "scopes",
        "token_url",
        "endpoint_params",
        "tls_config",
    ];
    section.reject_unknown_keys(&[&keys, forward_proxy::KEYS].concat(), REFUSED_OAUTH2, faults);
    if section.optional("grant_type", faults).is_some_and(|it| it != "client_credentials") {
        section.fault("grant_type", NO_JWT, faults);
    }
    let client_id = required_secret(section, ["client_id", "client_id_file"], named, faults);
    let secret_file = section.optional("client_secret_file", faults);
    let client_secret = match secret_file
        .map(|it| named.path(&it, &section.path("client_secret_file"), faults))
    {
        // The file may be filled after the start.
        Some(path) if !section.has("client_secret") => {
            let text =
                named.read(&path, &section.path("client_secret_file"), faults).unwrap_or_default();
            SecretSource { file: Some((path, Trimmed::Around)), ..text.trim().into() }
        }
        _ => optional_secret(section, CLIENT_SECRET, named, faults).unwrap_or("".into()),
    };
    let (fields, proxies) =
        (token_fields(section, faults), forward_proxy::from_section(section, faults));
    let tls = section
        .optional_section("tls_config", faults)
        .map(|it| tls(&it, named, faults))
        .unwrap_or_default();
    let url = Some(section.required("token_url", faults)).filter(|it| !it.is_empty())?;
    let token_url = Url::parse(url.trim());
    let token_url = token_url
        .map_err(|why| {
            section.fault("token_url", format_args!("'{}' {why}", redacted(&url)), faults)
        })
        .ok()?;
    if token_url.scheme == Scheme::Https {
        for fault in tls.client(&token_url.host).err().unwrap_or_default() {
            section.fault(&format!("tls_config.{}", fault.key), fault.what, faults);
        }
    }
    let issuer = Issuer::OAuth2(OAuth2 { client_id, client_secret, token_url, fields });
    Some(IssuerSetting { issuer, tls, proxies })
}

/// Returns the form fields of an OAuth 2 token request: scopes, `endpoint_params` and grant type.
fn token_fields(section: &Section<'_>, faults: &mut Faults) -> Vec<(String, Secret)> {
    let scopes =
        section.node("scopes").map(|it| texts(it, &section.path("scopes"), faults).join(" "));
    let mut fields = Vec::from_iter(
        scopes.filter(|it| !it.is_empty()).map(|it| ("scope".to_owned(), Secret(it))),
    );
    let parameters = section.optional_section("endpoint_params", faults);
    for (name, node) in parameters.iter().flat_map(|it| it.pairs()) {
        let path = section.path(&format!("endpoint_params.{}", name.text));
        if name.text == "scope" && fields.iter().any(|it| it.0 == "scope") {
            faults.add(&path, "excludes scopes: give one of them");
        }
        fields.extend(text(node, &path, faults).map(|value| (name.text.clone(), Secret(value))));
    }
    // A parameter may name another grant, as in Prometheus.
    if fields.iter().all(|it| it.0 != "grant_type") {
        fields.push(("grant_type".into(), Secret("client_credentials".into())));
    }
    fields
}

fn azuread(section: &Section<'_>, named: &NamedFiles, faults: &mut Faults) -> Option<Azure> {
    let refused = [("sdk", NO_OTHER_IDENTITY), ("certificate", NO_OTHER_IDENTITY)];
    section.reject_unknown_keys(
        &[&AZURE_IDENTITIES[..], &["cloud", "scope"]].concat(),
        &refused,
        faults,
    );
    let environment = environment(|name| {
        ["AZURE_", "IDENTITY_", "IMDS_", "MSI_"].iter().any(|it| name.starts_with(it))
    });
    let cloud = section.has("cloud").then(|| section.choice("cloud", &AZURE_CLOUDS, faults));
    let [authority, audience] = cloud.unwrap_or(AZURE_CLOUDS[0].1);
    let given: Vec<&str> = AZURE_IDENTITIES.into_iter().filter(|key| section.has(key)).collect();
    let [kind] = given[..] else {
        if refused.iter().all(|(key, _)| !section.has(key)) {
            let key = given.last().unwrap_or(&"oauth");
            section.fault(
                key,
                "exactly one of oauth, managed_identity and workload_identity is needed",
                faults,
            );
        }
        return None;
    };
    let own = section.section(kind, faults)?;
    let id = |key: &str, faults: &mut Faults| {
        let id = own.required(key, faults);
        if !id.chars().all(|it| it.is_ascii_alphanumeric() || "-.".contains(it)) {
            own.fault(key, "has other characters than letters, digits, '-' and '.'", faults);
        }
        id
    };
    let identity = match kind {
        "oauth" => {
            own.reject_unknown_keys(
                &["client_id", "tenant_id", "client_secret", "client_secret_file"],
                &[],
                faults,
            );
            let secret = required_secret(&own, CLIENT_SECRET, named, faults);
            AzureIdentity::Application {
                tenant_id: id("tenant_id", faults),
                client_id: id("client_id", faults),
                secret,
            }
        }
        "workload_identity" => {
            own.reject_unknown_keys(&["client_id", "tenant_id", "token_file_path"], &[], faults);
            let file = own.optional("token_file_path", faults);
            let file = file.as_deref().or(environment.get("AZURE_FEDERATED_TOKEN_FILE"));
            let token_file =
                named.path(file.unwrap_or(AZURE_TOKEN_FILE), &own.path("token_file_path"), faults);
            AzureIdentity::Workload {
                tenant_id: id("tenant_id", faults),
                client_id: id("client_id", faults),
                token_file,
            }
        }
        _ => {
            own.reject_unknown_keys(&["client_id"], &[], faults);
            AzureIdentity::Managed {
                client_id: own.has("client_id").then(|| id("client_id", faults)),
            }
        }
    };
    let authority = environment.get("AZURE_AUTHORITY_HOST").unwrap_or(authority).to_owned();
    let scope = section.optional("scope", faults).unwrap_or(audience.into());
    Some(Azure { identity, authority, scope, environment })
}

fn optional_secret(
    section: &Section<'_>,
    keys: [&str; 2],
    named: &NamedFiles,
    faults: &mut Faults,
) -> Option<SecretSource> {
    keys.iter().any(|it| section.has(it)).then(|| named.secret(section, keys, faults))?
}

fn required_secret(
    section: &Section<'_>,
    keys: [&str; 2],
    named: &NamedFiles,
    faults: &mut Faults,
) -> SecretSource {
    if !keys.iter().any(|it| section.has(it)) {
        section.fault(keys[0], "is missing", faults);
    }
    optional_secret(section, keys, named, faults).unwrap_or("".into())
}
