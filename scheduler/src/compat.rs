//! The public paths of modules that are inside a layer, and released items that the scheduler no longer uses.

pub use crate::cache::{cluster, devices, objects, observed, reservation, unbound_claims};
pub use crate::config::flags;
pub use crate::decision::{diagnosis, evaluate, nominations, preemption, scheduler};
pub use crate::driver::{metrics, prebind, recorder, watches, writes};
pub use crate::framework::{args, columns, plugins, profile};
pub use crate::model::hint;

pub(crate) mod forwarded {
    use kube::Client;
    use tokio::sync::mpsc;

    use crate::cache::observed::Observed;
    use crate::driver::watches::{Input, start_all};
    use crate::limits::EVENTS_MAX;
    use crate::model::pod::Uid;

    /// The released form of the loop's input.
    #[derive(Debug)]
    pub enum Message {
        Observed(Observed),
        /// A kind's first list is complete.
        Synced,
        /// A pod's binding ended.
        Bound {
            uid: Uid,
            success: bool,
        },
        /// The status of an unschedulable pod has been written.
        Written(Uid),
    }

    /// Starts all watches, and forwards the events that a `Message` can hold.
    pub fn start(client: &Client, sender: &mpsc::Sender<Message>) {
        let ((inputs, mut receiver), sender) = (mpsc::channel(EVENTS_MAX), sender.clone());
        start_all(client, &inputs);
        tokio::spawn(async move {
            while let Some(input) = receiver.recv().await {
                for message in messages(input) {
                    if sender.send(message).await.is_err() {
                        return;
                    }
                }
            }
        });
    }

    fn messages(input: Input) -> Vec<Message> {
        match input {
            Input::Observed(observed) => vec![Message::Observed(observed)],
            Input::Synced => vec![Message::Synced],
            Input::Object(_, inputs) | Input::Batch(inputs) => {
                inputs.into_iter().flat_map(messages).collect()
            }
            _ => Vec::new(),
        }
    }
}
