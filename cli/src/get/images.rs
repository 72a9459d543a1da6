//! `isopod get images`: lists the repositories and tags of the cluster's registry.

use anyhow::ensure;
use kube::Client;
use serde_json::json;

use super::{Args, Output};
use crate::output::{self, align};
use crate::registry::{self, HOST};

/// Prints one row for each tag, and one for each repository that has only untagged images.
pub(super) async fn list(client: &Client, args: &Args) -> anyhow::Result<()> {
    ensure!(
        !args.watch && args.selector.is_none() && args.field_selector.is_none(),
        "`get images` does not support --watch or selectors"
    );
    let images = registry::list(client).await?;
    let items = images.iter().map(|image| {
        json!({ "repository": format!("{HOST}/{}", image.repository), "tag": image.tag, "digest": image.digest })
    });
    let list = json!({ "images": items.collect::<Vec<_>>() });
    match args.output {
        Output::Json => output::line(format_args!("{list:#}")),
        Output::Yaml => output::line(serde_saphyr::to_string(&list)?.trim_end()),
        _ if images.is_empty() => {
            output::note("No images found");
            Ok(())
        }
        Output::Name => images.iter().filter(|image| image.tag.is_some()).try_for_each(output::line),
        Output::Table | Output::Wide => {
            let header = ["REPOSITORY", "TAG", "DIGEST"].map(str::to_owned).to_vec();
            let cell = |text: &Option<String>| text.clone().unwrap_or_else(|| "<none>".to_owned());
            let rows = images.iter().map(|image| {
                vec![format!("{HOST}/{}", image.repository), cell(&image.tag), cell(&image.digest)]
            });
            let rows: Vec<_> = (!args.no_headers).then_some(header).into_iter().chain(rows).collect();
            align(&rows, &mut Vec::new()).iter().try_for_each(output::line)
        }
    }
}
