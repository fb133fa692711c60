//! What a program adds to a node: its own state machines and HTTP routes.

use crate::http::Route;
use synod_log::{Application, FeatureLevel, StateMachine};

/// State machines and routes that run beside the built-in ones. The default has none.
pub struct Extension {
    pub(super) application: Application,
    pub(super) routes: Vec<Route>,
}

/// Every built-in state machine. A log must run them all to open a node's snapshots.
pub fn built_in() -> Application {
    synod_counter::register(Application::default())
        .with::<synod_kv::Kv>()
        .with::<synod_kv::monotonic::NamedCounters>()
        .with::<synod_kv::Namespaces>()
}

impl Default for Extension {
    fn default() -> Self {
        Self {
            application: built_in(),
            routes: Vec::new(),
        }
    }
}

impl Extension {
    /// Adds a state machine to the node's log. Every node of a cluster must have the same ones, from feature level 2 on.
    ///
    /// # Panics
    /// If its tag is taken, or if its level is 1. Tags below 128 and level 1 are reserved for Synod.
    #[must_use]
    pub fn state_machine<M: StateMachine>(mut self) -> Self {
        let begins_later = M::LEVEL > FeatureLevel::V1;
        assert!(begins_later, "{} cannot run at feature level 1", M::NAME);
        self.application = self.application.with::<M>();
        self
    }

    /// Adds a route to the HTTP API and the control socket.
    #[must_use]
    pub fn route(mut self, route: Route) -> Self {
        self.routes.push(route);
        self
    }
}
