//! The proxy's metrics.

pub mod certificates;
mod routes;

use http::StatusCode;
use keelson_base::metrics::Registry;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

pub struct Metrics {
    /// By status class, looked up once to keep the family's lock off the request path.
    responses: [Counter; 5],
    pub routes: routes::Routes,
    pub retries: Counter,
    pub connections: Gauge,
    pub in_flight: Gauge,
}

impl Metrics {
    pub fn new(registry: &Registry) -> Self {
        let family = Family::<[(&str, &str); 1], Counter>::default();
        let metrics = Self {
            responses: routes::CLASSES.map(|class| family.get_or_create(&[("code", class)]).clone()),
            routes: routes::Routes::new(registry),
            retries: Counter::default(),
            connections: Gauge::default(),
            in_flight: Gauge::default(),
        };
        registry.register("keelson_ingress_requests", "Responses by status class", family);
        registry.register(
            "keelson_ingress_retries",
            "Repeated attempts to reach a backend",
            metrics.retries.clone(),
        );
        registry.register(
            "keelson_ingress_connections",
            "Open client connections",
            metrics.connections.clone(),
        );
        registry.register(
            "keelson_ingress_requests_in_flight",
            "Requests being proxied",
            metrics.in_flight.clone(),
        );
        metrics
    }

    pub fn count(&self, status: StatusCode) {
        self.responses[routes::class(status)].inc();
    }
}
