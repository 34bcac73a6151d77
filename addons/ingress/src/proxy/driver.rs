//! Runs an HTTP/1 backend connection inside the task that waits for its response.
//!
//! hyper's connection is a future that talks to its user over channels. As a task of its own it would turn the two polls
//! of a request into five, each after other connections have displaced its data from the CPU's cache. A background task
//! still polls it at all other times: while bodies stream, and to notice that an idle connection closes.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use parking_lot::Mutex;

pub struct Driver {
    /// `None` once it has ended.
    connection: Mutex<Option<BoxFuture<'static, ()>>>,
    switch: Arc<Switch>,
    /// Wakes `switch`. The connection sees no other waker, so it can change tasks without being polled.
    waker: Waker,
}

/// Passes the connection's wake-ups to whoever polls it next.
struct Switch(Mutex<State>);

struct State {
    is_woken: bool,
    /// While set, the background task is not woken.
    is_claimed: bool,
    claimant: Option<Waker>,
    background: Waker,
}

impl Wake for Switch {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.0.lock();
        state.is_woken = true;
        let waker = match state.is_claimed {
            true => state.claimant.take(),
            false => Some(state.background.clone()),
        };
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl Driver {
    pub fn spawn(connection: BoxFuture<'static, ()>) -> Arc<Self> {
        let switch = Arc::new(Switch(Mutex::new(State {
            is_woken: true,
            is_claimed: false,
            claimant: None,
            background: Waker::noop().clone(),
        })));
        let driver = Arc::new(Self {
            connection: Mutex::new(Some(connection)),
            waker: switch.clone().into(),
            switch,
        });
        let background = driver.clone();
        tokio::spawn(poll_fn(move |context| background.poll_in_background(context)));
        driver
    }

    fn poll_in_background(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.switch.0.lock();
        state.background.clone_from(context.waker());
        let is_due = !state.is_claimed && std::mem::take(&mut state.is_woken);
        drop(state);
        if is_due {
            self.poll_connection();
        }
        match *self.connection.lock() {
            Some(_) => Poll::Pending,
            None => Poll::Ready(()),
        }
    }

    fn poll_connection(&self) {
        let mut slot = self.connection.lock();
        if let Some(connection) = &mut *slot
            && connection
                .as_mut()
                .poll(&mut Context::from_waker(&self.waker))
                .is_ready()
        {
            *slot = None;
            let background = self.switch.0.lock().background.clone();
            background.wake();
        }
    }

    /// Polls the connection if it has been woken.
    pub fn catch_up(&self) {
        let is_woken = std::mem::take(&mut self.switch.0.lock().is_woken);
        if is_woken {
            self.poll_connection();
        }
    }

    /// Until `release`, only the caller polls the connection.
    pub fn claim(&self) {
        self.switch.0.lock().is_claimed = true;
    }

    pub fn release(&self) {
        let mut state = self.switch.0.lock();
        (state.is_claimed, state.claimant) = (false, None);
        let background = state.is_woken.then(|| state.background.clone());
        drop(state);
        background.into_iter().for_each(Waker::wake);
    }

    /// Polls the claimed connection, and a `response` that nothing but the connection can complete.
    pub fn poll_response<F: Future>(&self, response: Pin<&mut F>, context: &Context<'_>) -> Poll<F::Output> {
        self.catch_up();
        // With a real waker this task would wake itself. Without one, tokio must not make the future yield.
        let mut response = tokio::task::coop::unconstrained(response);
        let outcome = Pin::new(&mut response).poll(&mut Context::from_waker(Waker::noop()));
        if outcome.is_pending() {
            let mut state = self.switch.0.lock();
            match state.is_woken {
                true => context.waker().wake_by_ref(),
                false => state.claimant = Some(context.waker().clone()),
            }
        }
        outcome
    }
}
