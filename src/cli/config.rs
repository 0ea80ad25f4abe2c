//! `config`: shows the configuration of a node with the origin of each value.

use std::io::Write as _;

use kvstore_config::Setting;
use kvstore_net::proto::admin::{ConfigValue, GetConfigRequest};
use kvstore_net::tls::CallerSecurity;
use kvstore_net::{Client, Endpoint};
use kvstore_tools::args::{ConfigArgs, OutputArgs, security};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::Output;
use serde_json::{Value, json};

const HELP: &str =
    "Without --endpoint, shows the configuration that `kvstore serve` would use with the same options.
Later sources override earlier ones: default, application.yml, application-{profile}.yml, environment, --set, options such as --port.
Files are located and parsed as in Spring Boot 3: .properties, config/, SPRING_CONFIG_LOCATION, SPRING_APPLICATION_JSON.
Secrets are shown as ******.";

/// `kvstore config`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    #[command(flatten)]
    config: ConfigArgs,
    // This option is not read from the environment, because a `KVSTORE_ENDPOINTS` that is set for
    // other commands must not change this command's output.
    /// Show the configuration of the running node at this address
    #[arg(long, value_name = "URL", conflicts_with = "set")]
    endpoint: Option<Endpoint>,
    /// Directory with your certificate or token, for use with --endpoint
    #[arg(long, value_name = "DIR", value_parser = security, requires = "endpoint")]
    security: Option<CallerSecurity>,
    #[command(flatten)]
    form: OutputArgs,
}

/// One setting in the output.
struct ConfigRow {
    key: String,
    value: String,
    origin: String,
    ignored: Option<&'static str>,
}

impl Args {
    pub(super) fn run(self, output: &mut Output) -> Result<()> {
        let values: Vec<ConfigRow> = if let Some(endpoint) = self.endpoint {
            let mut client = Client::new([endpoint], Client::TIMEOUT);
            if let Some(security) = &self.security {
                client = client.secured(security);
            }
            let found = super::block_on(async {
                client.get_config(GetConfigRequest {}).await.map_err(Error::from)
            })?;
            found.values.into_iter().map(ConfigRow::from).collect()
        } else {
            let settings = kvstore_server::resolve_etcd_mode(&self.config.load()?)?;
            kvstore_server::read_keyring(&settings)?;
            for warning in settings.warnings {
                // Ignore a closed pipe.
                let _ = writeln!(std::io::stderr(), "kvstore: {warning}");
            }
            settings.listing.into_iter().map(ConfigRow::from).collect()
        };
        show(output, &values, self.form.is_json())
    }
}

impl From<ConfigValue> for ConfigRow {
    fn from(ConfigValue { key, value, origin }: ConfigValue) -> Self {
        Self { key, value, origin, ignored: None }
    }
}

impl From<Setting> for ConfigRow {
    fn from(setting: Setting) -> Self {
        let Setting { key, value, origin, ignored } = setting;
        Self { key, value, origin: origin.to_string(), ignored }
    }
}

fn show(output: &mut Output, values: &[ConfigRow], json: bool) -> Result<()> {
    if json {
        let values = values.iter().map(|shown| {
            let mut value =
                json!({ "key": shown.key, "value": shown.value, "origin": shown.origin });
            if let Some(why) = shown.ignored {
                value["ignored"] = why.into();
            }
            value
        });
        return output.json(&json!({ "values": values.collect::<Vec<Value>>() }));
    }
    let heading = ["KEY", "VALUE", "ORIGIN"].map(str::to_owned).to_vec();
    let rows = values.iter().map(|shown| {
        let ignored = shown.ignored.map_or_default(|why| format!(" (ignored: {why})"));
        // Print an empty value as `""`. If the value column were blank, a reader could mistake the
        // next column, the setting's origin, for the value.
        let value = if shown.value.is_empty() { "\"\"" } else { &shown.value };
        vec![shown.key.clone(), value.to_owned(), format!("{}{ignored}", shown.origin)]
    });
    output.table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}
