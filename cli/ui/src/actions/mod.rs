//! Changes to the cluster. The server keeps no state between the steps of an action: each step responds with a dialog
//! whose form has everything that the next step needs.

mod crash;
mod create;
mod drain;
mod edit;
mod report;
mod scale;
mod several;
mod single;
mod step;
mod undo;
mod write;

use actix_web::{HttpResponse, web};
use trierarch_kubectl::{Discovery, Session};

use self::step::{Action, Form, Outcome, Step};
use crate::context::Context;
use crate::model::object_id::ObjectId;
use crate::model::operation::Operation;

/// Handles `POST /actions`.
pub async fn handle(context: web::Data<Context>, form: web::Form<Form>) -> HttpResponse {
    match Box::pin(perform(&context, &form)).await {
        Ok(outcome) => HttpResponse::Ok().json(outcome),
        Err(error) => HttpResponse::UnprocessableEntity().json(Outcome::Error(format!("{error:#}"))),
    }
}

async fn perform(context: &Context, form: &Form) -> anyhow::Result<Outcome> {
    let client = context.client()?;
    let discovery = Discovery::fetch(&Session::with_client(client.clone())).await?;
    let step = || -> anyhow::Result<Step<'_>> {
        let id = ObjectId::new(discovery.resource(&form.resource)?, &form.namespace, &form.name)?;
        Ok(Step { client, id, form })
    };
    let operation = match form.step {
        Action::AskScale => return scale::ask(&step()?).await,
        Action::Scale => return scale::submit(&step()?).await,
        Action::Edit => return edit::open(&step()?).await,
        Action::Review | Action::Save => return edit::submit(&step()?).await,
        Action::AskUndo | Action::Undo => return undo::object(context, &step()?).await,
        Action::AskUndoGroup | Action::UndoGroup => return undo::group(context, form).await,
        Action::AskDrain => return drain::ask(&step()?).await,
        Action::Drain => return drain::submit(&step()?).await,
        Action::AskCreate => return Ok(create::open(form, &context.namespace)),
        Action::ReviewCreate => return create::review(client, &discovery, form).await,
        Action::Create => return create::submit(client, discovery, form).await,
        Action::AskCrash => return Ok(crash::ask(form)),
        Action::Crash => return crash::submit(client, form).await,
        Action::AskRestart | Action::Restart => Operation::Restart,
        Action::AskCordon | Action::Cordon => Operation::Cordon,
        Action::AskUncordon | Action::Uncordon => Operation::Uncordon,
        Action::AskRun | Action::Run => Operation::Run,
        Action::AskSuspend | Action::Suspend => Operation::Suspend,
        Action::AskResume | Action::Resume => Operation::Resume,
        Action::AskDelete | Action::Delete => Operation::Delete,
    };
    let is_confirmed = matches!(
        form.step,
        Action::Restart
            | Action::Cordon
            | Action::Uncordon
            | Action::Run
            | Action::Suspend
            | Action::Resume
            | Action::Delete
    );
    if !form.resource.is_empty() {
        return if is_confirmed {
            single::submit(&step()?, operation).await
        } else {
            single::ask(&step()?, operation).await
        };
    }
    let objects = several::resolve(&discovery, &form.objects)?;
    Ok(if is_confirmed {
        several::submit(client, operation, &objects).await
    } else {
        several::ask(operation, &objects)
    })
}
