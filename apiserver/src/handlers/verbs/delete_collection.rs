//! DELETE on a collection: every object selected, several at a time.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use keelson_machinery::Status;

use super::delete_options::{DeleteOptions, refuse_ignoring_read_errors};
use super::list_options::ListOptions;
use super::{Target, delete, list};
use crate::cache::Entry;
use crate::handlers::Api;
use crate::handlers::encoding;
use crate::limits::DELETE_COLLECTION_WORKERS;
use crate::long_work::Pace;
use crate::request::context::Context;
use crate::wire::Response;

pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let options = DeleteOptions::read(context).await?;
    if options.ignores_read_errors() {
        let why = "is not allowed with DELETECOLLECTION, try again after removing the option";
        return Err(refuse_ignoring_read_errors(why));
    }
    let selected = ListOptions::parse(&context.query, target, false)?;
    target.served.hub.progress().wait_current().await?;
    target
        .served
        .hub
        .cache
        .check(selected.selection.namespace.as_deref())?;
    let (meta, listing) = list::page(api, target, &selected).await?;
    let mut waiting = listing.entries.iter();
    let (mut running, mut pace) = (FuturesUnordered::new(), Pace::default());
    loop {
        while running.len() < DELETE_COLLECTION_WORKERS
            && let Some(entry) = waiting.next()
        {
            running.push(one(api, context.for_one_more(), target, entry, &options));
        }
        let Some((part, outcome)) = running.next().await else {
            break;
        };
        context.absorb(part);
        outcome?;
        pace.step().await;
    }
    drop(running);
    let variant = encoding::list::Variant::of(target.form, &context.parts.headers);
    let respond = |form| {
        encoding::list::respond_as(
            &target.served,
            listing.entries.clone(),
            &meta,
            form,
            target.view,
            variant,
        )
    };
    match respond(target.form).await {
        Err(error) => Box::pin(respond(encoding::fallback(target.form, error)?)).await,
        response => response,
    }
}

/// Deletes one object, ignoring NotFound.
async fn one(
    api: &Api,
    mut context: Context,
    target: &Target,
    entry: &Entry,
    options: &DeleteOptions,
) -> (Context, Result<(), Status>) {
    let mut target = target.clone();
    entry.name().clone_into(&mut target.name);
    entry.namespace().clone_into(&mut target.namespace);
    let outcome = match delete::run(api, &mut context, &target, options, false).await {
        Err(status) if status.code != 404 => Err(status),
        _ => Ok(()),
    };
    (context, outcome)
}
