//! Runs a watch on a thread of its own, so that decoding its objects does not delay their users.

use futures::{Stream, StreamExt};
use kube::runtime::watcher::{self, Event};
use tokio::sync::mpsc;

use crate::limits::DECODED_EVENTS_MAX;

/// The same events, decoded ahead of their use. The thread ends when the result is dropped.
///
/// The watch does not run ahead of `Init` or of an error: the consumer must count a list before it is requested, and
/// chooses the pause before a retry.
pub(crate) fn spawn<K: Send + 'static>(
    watch: impl Stream<Item = watcher::Result<Event<K>>> + Send + 'static,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send {
    let (sender, mut receiver) = mpsc::channel(DECODED_EVENTS_MAX);
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime
            .expect("a starting program can open a few descriptors")
            .block_on(async {
                tokio::select! {
                    _ = forward(watch, &sender) => {}
                    () = sender.closed() => {}
                }
            });
    };
    let thread = std::thread::Builder::new().name("decoder".to_owned()).spawn(run);
    thread.expect("a starting program can create a thread");
    futures::stream::poll_fn(move |context| receiver.poll_recv(context)).filter_map(std::future::ready)
}

async fn forward<K>(
    watch: impl Stream<Item = watcher::Result<Event<K>>>,
    sender: &mpsc::Sender<Option<watcher::Result<Event<K>>>>,
) -> Option<()> {
    let mut watch = std::pin::pin!(watch);
    loop {
        let next = watch.next().await?;
        let must_wait = matches!(next, Ok(Event::Init) | Err(_));
        sender.send(Some(next)).await.ok()?;
        if must_wait {
            // The consumer takes this marker when it asks for the following event. Only then is the queue empty.
            sender.send(None).await.ok()?;
            drop(sender.reserve_many(DECODED_EVENTS_MAX).await.ok()?);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn delivers_events_in_order_from_another_thread() {
        let count = 3 * DECODED_EVENTS_MAX;
        let events = (0..count).map(|number| Ok(Event::Apply((number, std::thread::current().id()))));
        let received: Vec<_> = spawn(futures::stream::iter(events)).collect().await;
        assert_eq!(received.len(), count);
        for (index, event) in received.into_iter().enumerate() {
            let own = std::thread::current().id();
            assert!(matches!(event, Ok(Event::Apply((number, thread))) if number == index && thread != own));
        }
    }

    #[test]
    fn waits_for_the_consumer_before_a_list_or_a_retry() {
        for first in [Ok(Event::Init), Err(watcher::Error::NoResourceVersion)] {
            let polled = AtomicUsize::new(0);
            let watch = futures::stream::iter([first, Ok(Event::InitApply(()))])
                .inspect(|_| _ = polled.fetch_add(1, Ordering::SeqCst));
            let (sender, mut receiver) = mpsc::channel(DECODED_EVENTS_MAX);
            let mut forwarding = std::pin::pin!(forward(watch, &sender));
            for expected in [1, 1, 2] {
                forwarding.as_mut().now_or_never();
                assert_eq!(polled.load(Ordering::SeqCst), expected);
                assert!(receiver.try_recv().is_ok());
            }
        }
    }
}
