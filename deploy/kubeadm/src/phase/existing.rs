//! Refuses `init` and `join` on a machine that is already a node, before preflight blames the node's own components.

use super::preflight::{Refused, port_free};
use super::{Phase, Run};
use crate::model::settings::Settings;

const KUBELET_PORT: u16 = 10250;

/// An operator who skips or overrides the checks may run `init` again.
pub(crate) fn refuse_init(run: &Run, checks: &[&Phase]) -> anyhow::Result<()> {
    let Some(own) = finished(run).filter(|_| is_checked(run, checks)) else {
        return Ok(());
    };
    // `init` starts a stopped local cluster again.
    if own.layout.is_local() && port_free(KUBELET_PORT).is_none() {
        return Ok(());
    }
    Err(Refused(line(&own, "init")).into())
}

/// Only a worker's join fails in preflight, which has an exit code of its own.
pub(crate) fn refuse_join(run: &Run, checks: &[&Phase]) -> anyhow::Result<()> {
    let Some(own) = finished(run) else { return Ok(()) };
    if is_checked(run, checks) && !run.settings.node.control_plane {
        return Err(Refused(line(&own, "join")).into());
    }
    anyhow::bail!(line(&own, "join"))
}

/// The record of a node whose setup has finished.
fn finished(run: &Run) -> Option<Settings> {
    let recorded = Settings::load(&run.settings.layout).ok().flatten();
    recorded.filter(|own| own.unfinished.is_none() && !run.options.resuming)
}

fn is_checked(run: &Run, checks: &[&Phase]) -> bool {
    let overrides = |name: &String| {
        name.eq_ignore_ascii_case("all") || name.eq_ignore_ascii_case(&format!("Port-{KUBELET_PORT}"))
    };
    !checks.is_empty() && !run.options.ignore_preflight_errors.iter().any(overrides)
}

pub(crate) fn role(settings: &Settings) -> &'static str {
    if settings.node.control_plane {
        "control node"
    } else {
        "worker"
    }
}

fn line(own: &Settings, command: &str) -> String {
    format!(
        "this machine is already a node ({} {}): 'kubeadm {command} --ensure' accepts that, and 'kubeadm reset' \
         removes it",
        role(own),
        own.node.name
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::phase::{Options, preflight, table};

    const PREFLIGHT: &[Phase] = table! {
        "preflight" => preflight::run: "Run pre-flight checks",
    };

    #[test]
    fn repeated_join_fails_in_one_line_with_its_exit_code() {
        let (_dir, mut settings) = crate::testing::control_node();
        let checks = [&PREFLIGHT[0]];
        let refuse =
            |settings: &Settings| refuse_join(&Run::new(settings.clone(), Options::default()), &checks);
        refuse(&settings).unwrap();
        for (is_control, is_preflight) in [(true, false), (false, true)] {
            settings.node.control_plane = is_control;
            settings.save().unwrap();
            let error = refuse(&settings).unwrap_err();
            assert_eq!(error.is::<Refused>(), is_preflight);
            let text = format!("{error:#}");
            assert!(text.contains("already a node") && !text.contains('\n'), "{text}");
        }
        settings.unfinished = Some("join".into());
        settings.save().unwrap();
        refuse(&settings).unwrap();
    }
}
