//! Keeps the runtime's registry files in line with the cluster's setting.

use std::cell::RefCell;

use anyhow::Context;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::watch_object;
use kube::ResourceExt;

use super::duty::{Cause, Run, ShownElsewhere};
use crate::host::registries::{LoginsIgnored, Undone, apply};
use crate::io::text::describe;
use crate::model::registries::SECRET;
use crate::model::settings::Settings;
use crate::operations::registries::signature::{Refusal, Verifier};
use crate::operations::registries::{ROW, parse, renew_signature, secrets};
use crate::operations::status::Problems;

/// A missing, unsigned or invalid setting leaves the previous one in effect.
pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let (client, settings) = (&run.client, &run.settings);
    // The version not to try again.
    let refused = run.kept(RefCell::<Option<String>>::default);
    run.follow(watch_object(secrets(client), SECRET), async |secret, cause| {
        let version = secret.as_ref().and_then(ResourceExt::resource_version);
        let plan = plan(
            version.as_deref(),
            refused.borrow().as_deref(),
            settings.node.control_plane,
            cause,
        );
        if plan.installs {
            let (outcome, is_final) = match &secret {
                Some(secret) => install(settings, secret).await,
                None => (Ok(()), false),
            };
            // The command that waits for this version reads the row, so both go into one report.
            let row = outcome
                .as_ref()
                .err()
                .map(|error| (ROW.to_owned(), describe(error)));
            run.report(Problems::from_iter(row));
            refused.replace(version.clone().filter(|_| is_final));
            run.findings.set_registries_version(version);
            if !is_final {
                outcome.context(ShownElsewhere)?;
            }
        }
        match secret.filter(|_| plan.renews_signature) {
            Some(secret) => renew_signature(client, settings, secret).await,
            None => Ok(()),
        }
    })
    .await
}

/// What a pass does with the Secret. [`Verifier::check`] decides whether its content is accepted.
struct Plan {
    installs: bool,
    renews_signature: bool,
}

fn plan(version: Option<&str>, refused: Option<&str>, is_control_node: bool, cause: Cause) -> Plan {
    Plan {
        installs: version.is_none() || version != refused,
        renews_signature: is_control_node && cause == Cause::NewVersion,
    }
}

/// Also returns whether another attempt would fail in the same way.
async fn install(settings: &Settings, secret: &Secret) -> (anyhow::Result<()>, bool) {
    let outcome = match Verifier::accept(&settings.layout, secret).map(|()| parse(secret)) {
        Ok(Ok(setting)) => apply(settings, setting.unless_empty()).await,
        Ok(Err(invalid)) => return (Err(invalid), true),
        Err(error) => Err(error),
    };
    let is_final = outcome
        .as_ref()
        .is_err_and(|error| error.is::<Undone>() || error.is::<LoginsIgnored>() || error.is::<Refusal>());
    (outcome, is_final)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_skips_a_refused_version_and_signs_only_a_new_one() {
        for (version, refused, is_control_node, cause, expected) in [
            (None, None, false, Cause::NewVersion, (true, false)),
            (Some("2"), Some("1"), true, Cause::NewVersion, (true, true)),
            (Some("2"), None, true, Cause::SlowPass, (true, false)),
            (Some("2"), Some("2"), true, Cause::SlowPass, (false, false)),
        ] {
            let plan = plan(version, refused, is_control_node, cause);
            assert_eq!((plan.installs, plan.renews_signature), expected);
        }
    }
}
