//! Flags that decide when watches, connections and the server end.

use std::time::Duration;

use keelson_machinery::time::parse_std_duration;

#[derive(Clone, Debug, clap::Args)]
pub struct LifecycleOptions {
    /// How long to keep serving after SIGTERM while /readyz fails, so that load balancers can remove this server.
    #[arg(long, default_value = "0s", value_parser = parse_std_duration)]
    pub shutdown_delay_duration: Duration,
    /// A watch without a timeout ends after one to two times this many seconds; 0 is no limit.
    #[arg(long, default_value_t = 1800)]
    pub min_request_timeout: u32,
    /// Fraction of HTTP/2 requests, at most 0.02, after which the client is asked to reconnect. Rebalances clients across servers.
    #[arg(long, default_value_t = 0.0, value_parser = goaway_chance)]
    pub goaway_chance: f64,
}

fn goaway_chance(text: &str) -> Result<f64, &'static str> {
    let chance = text.parse().ok().filter(|chance| (0.0..=0.02).contains(chance));
    chance.ok_or("must be a number from 0 to 0.02")
}
