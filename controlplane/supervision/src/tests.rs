use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, pending};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::*;

const HOUR: Duration = Duration::from_secs(3600);

type Step = Box<dyn FnOnce(&Context<Message>) + Send>;

enum Message {
    Run(Step),
    Await(BoxFuture<'static, ()>),
    Signal,
    Note(&'static str),
}

/// A component that does what the test sends it, and logs its life.
#[derive(Clone, Default)]
struct Probe {
    name: &'static str,
    address: Address<Message>,
    log: Arc<Mutex<Vec<String>>>,
    start_time: Duration,
}

impl Component for Probe {
    type Input = Self;
    type Message = Message;
    const MAILBOX_CAPACITY: usize = 4;

    async fn start(probe: Self, context: &Context<Message>) -> Result<Self, StartError> {
        if probe.name == "broken" {
            return Err("no disk".into());
        }
        if !probe.start_time.is_zero() {
            tokio::time::sleep(probe.start_time).await;
        }

        context.bind(&probe.address);
        probe.note(&format!("+{}", probe.name));
        Ok(probe)
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::Run(step) => step(context),
            Message::Await(work) => work.await,
            Message::Signal => self.note("signal"),
            Message::Note(text) => self.note(text),
        }
    }

    async fn stop(self) {
        self.note(&format!("-{}", self.name));
    }
}

impl Probe {
    /// Returns another probe with the same log.
    fn named(&self, name: &'static str) -> Self {
        Self {
            name,
            log: Arc::clone(&self.log),
            ..Self::default()
        }
    }

    fn child(&self) -> Child {
        Child::new::<Self>(self.name, self.clone())
    }

    fn note(&self, text: &str) {
        self.log.lock().push(text.to_owned());
    }

    async fn run(&self, step: impl FnOnce(&Context<Message>) + Send + 'static) {
        self.address.send(Message::Run(Box::new(step))).await;
    }

    /// Lets `time` pass on the paused clock, and returns what was logged since the last call.
    async fn log_after(&self, time: Duration) -> String {
        tokio::time::sleep(time).await;
        std::mem::take(&mut *self.log.lock()).join(" ")
    }
}

/// Pauses the clock and starts a tree, whose probes share the log of the returned one.
fn start(children: impl FnOnce(&Probe) -> Vec<Child>) -> (Components, Tree, Probe) {
    tokio::time::pause();
    let probe = Probe::default().named("a");
    let components = Components::default();
    let tree = components.start(children(&probe));
    (components, tree, probe)
}

fn last_error(components: &Components) -> String {
    components.list().remove(0).last_error.unwrap().message
}

#[actix::test]
async fn a_panic_in_a_handler_a_job_or_a_linked_task_restarts_only_that_component() {
    let (components, _tree, a) = start(|a| vec![a.child(), a.named("b").child()]);
    assert_eq!(a.log_after(HOUR).await, "+a +b");

    let faults: [fn(&Context<Message>); 3] = [
        |_| panic!("a bug"),
        |context| drop(context.start(async { panic!("a bug") })),
        |_| drop(tokio::spawn(linked(async { panic!("a bug") }.boxed()))),
    ];
    for fault in faults {
        a.run(fault).await;
        assert_eq!(a.log_after(HOUR).await, "+a");
        assert_eq!(last_error(&components), "panicked: a bug");
    }

    let states = Vec::from_iter(components.list().iter().map(|it| (it.state, it.restarts)));
    assert_eq!(states, [(State::Running, 3), (State::Running, 0)]);
}

#[actix::test]
async fn an_actor_that_ends_or_panics_twice_is_restarted() {
    struct Fragile(bool);
    impl actix::Actor for Fragile {
        type Context = actix::Context<Self>;

        fn started(&mut self, context: &mut Self::Context) {
            assert!(self.0, "first");
            actix::ActorContext::stop(context);
        }

        fn stopped(&mut self, _: &mut Self::Context) {
            assert!(self.0, "second");
        }
    }

    let child = |name, ends| Child::actor(name, move |_, _| Fragile(ends));
    let (components, _tree, a) =
        start(|a| vec![child("ends", true), child("panics", false), a.named("broken").child()]);
    a.log_after(Duration::from_secs(1)).await;

    let problems = Vec::from_iter(components.list().iter().filter_map(ComponentStatus::problem));
    let expected = [
        "component ends keeps failing: ended unexpectedly",
        "component panics keeps failing: panicked: first",
        "component broken keeps failing: no disk",
    ];
    assert_eq!(problems, expected);
}

#[actix::test]
async fn components_start_after_their_prerequisites_and_stop_in_reverse_even_while_busy() {
    let (components, tree, a) = start(|a| {
        let slow = Probe {
            start_time: HOUR,
            ..a.clone()
        };
        vec![slow.child(), a.named("b").child().after("a"), a.named("c").child()]
    });
    tree.started().await;
    a.address.send(Message::Await(pending().boxed())).await;

    tree.stop().await;
    assert_eq!(a.log_after(HOUR).await, "+c +a +b -c -b -a");
    assert_eq!(components.list(), []);
}

#[actix::test]
async fn a_group_restarts_with_its_children_and_loses_no_crash_while_they_stop() {
    let (components, tree, a) = start(|a| {
        let a = a.clone();
        vec![Child::group("group", move || vec![a.child(), a.named("b").child()])]
    });
    tree.started().await;

    let mut crashes = components.crashes();
    components.crash("group");
    crashes.changed().await.unwrap();
    components.crash("group");

    assert_eq!(a.log_after(HOUR).await, "+a +b -b -a +a +b");
    assert_eq!(components.list()[0].restarts, 2);
    assert_eq!(components.list()[2].parent.as_deref(), Some("group"));
}

#[actix::test]
async fn a_component_is_stalled_while_its_start_hangs() {
    let (components, _tree, a) = start(|a| {
        let mut slow = a.clone();
        slow.start_time = HOUR;
        vec![slow.child()]
    });

    for (time, state) in [
        (HOUR / 60, State::Starting),
        (HOUR / 2, State::Stalled),
        (HOUR, State::Running),
    ] {
        a.log_after(time).await;
        assert_eq!(components.list()[0].state, state);
    }
}

#[actix::test]
async fn a_vital_component_ends_the_process_instead_of_restarting() {
    let (components, tree, a) = start(|a| vec![a.child().on_failure(OnFailure::EndProcess)]);
    tree.started().await;
    assert!(!components.crash("unknown"));
    assert!(components.crash("a"));

    assert_eq!(components.fatal().await.failure, Failure::Requested);
    assert_eq!(a.log_after(HOUR).await, "+a");
}

#[actix::test]
async fn a_busy_component_has_a_bounded_mailbox_and_is_reported_as_stalled() {
    let (components, _tree, a) = start(|a| vec![a.child()]);
    let (finish, finished) = oneshot::channel::<()>();
    a.address.send(Message::Await(finished.map(drop).boxed())).await;

    let accepted = ["1", "2", "3", "4", "5"].map(|text| a.address.try_send(Message::Note(text)).is_ok());
    assert_eq!(accepted, [true, true, true, true, false]);
    assert_eq!(a.log_after(HOUR).await, "+a");
    let status = components.list().remove(0);
    assert_eq!((status.state, status.queue_length), (State::Stalled, 4));

    drop(finish);
    assert_eq!(a.log_after(HOUR).await, "1 2 3 4");
    assert_eq!(components.list()[0].state, State::Running);
}

#[actix::test]
async fn waiting_signals_are_merged_but_results_are_not() {
    let (_components, _tree, a) = start(|a| vec![a.child()]);
    let (sender, receiver) = watch::channel(());
    sender.send_replace(());
    a.run(move |context| {
        context.on_change(receiver, || Message::Signal);
        context.notify(Message::Signal);
        context.start(async { Message::Note("done") });
        context.start(async { Message::Note("done") });
    })
    .await;
    assert_eq!(a.log_after(HOUR).await, "+a signal done done");

    sender.send_replace(());
    assert_eq!(a.log_after(HOUR).await, "signal");
}

#[actix::test]
async fn a_timer_is_replaced_or_cancelled_even_after_it_has_fired() {
    let (_components, _tree, a) = start(|a| vec![a.child()]);
    a.run(|context| {
        context.after(HOUR, Message::Note("replaced"));
        context.after(HOUR, Message::Note("kept"));
        context.after(HOUR, Message::Signal);
    })
    .await;
    a.address
        .send(Message::Await(tokio::time::sleep(2 * HOUR).boxed()))
        .await;
    a.run(|context| context.cancel_timer(&Message::Signal)).await;

    assert_eq!(a.log_after(HOUR).await, "+a kept");
}

#[actix::test]
async fn a_crash_during_the_backoff_ends_the_next_run() {
    let (components, tree, a) = start(|a| vec![a.child()]);
    tree.started().await;
    components.crash("a");
    a.log_after(Duration::from_millis(10)).await;
    assert_eq!(components.list()[0].state, State::Restarting);

    components.crash("a");
    assert_eq!(a.log_after(HOUR).await, "+a");
    assert_eq!(components.list()[0].restarts, 2);
}

#[actix::test]
async fn a_prompt_restart_has_a_short_backoff() {
    let (components, _tree, a) = start(|a| vec![a.named("broken").child().restart_promptly()]);
    a.log_after(Duration::from_secs(10)).await;
    assert_eq!(components.list()[0].restarts, 27);
}

#[actix::test]
async fn a_restart_waits_for_work_that_cannot_be_cancelled() {
    let (_components, _tree, a) = start(|a| vec![a.child()]);
    let (sender, hold) = oneshot::channel();
    a.run(move |context| {
        assert!(sender.send(hold_restart()).is_ok());
        context.exit(&"lost");
    })
    .await;
    assert_eq!(a.log_after(Duration::from_secs(30)).await, "+a");

    drop(hold);
    assert_eq!(a.log_after(Duration::from_secs(1)).await, "+a");
}

#[actix::test]
async fn a_thousand_crashes_leave_no_state_or_timer_behind() {
    let (components, tree, a) = start(|a| vec![a.child()]);
    tree.started().await;
    let references = Arc::strong_count(&a.log);

    for _ in 0..1000 {
        let log = Arc::clone(&a.log);
        a.run(move |context| {
            context.wait_for(pending().inspect(move |_| drop(log)));
            context.every(HOUR / 2, || Message::Signal);
            context.exit(&"lost");
        })
        .await;
        assert!(!a.log_after(HOUR).await.contains("signal"));
    }
    assert_eq!(Arc::strong_count(&a.log), references);
    assert_eq!(components.list()[0].restarts, 1000);
}

#[tokio::test]
async fn a_thread_needs_no_actix_system_in_its_caller() {
    let a = Probe::default().named("a");
    let probe = a.clone();
    let tree = Components::default().start_thread("worker", move || vec![probe.child()]);

    let (sender, thread) = oneshot::channel();
    a.run(|_| sender.send(std::thread::current()).unwrap()).await;
    assert_eq!(thread.await.unwrap().name(), Some("worker"));

    tree.stop().await;
    assert_eq!(*a.log.lock(), ["+a", "-a"]);
}

#[test]
fn error_messages_are_short_and_have_no_control_characters() {
    let reporter = Reporter::default();
    reporter.note_error(&format!("\x1b[2J\n{}", "é".repeat(10_000)));

    let message = reporter.status(ComponentStatus::default()).last_error.unwrap().message;
    assert!(message.starts_with(" [2J é"));
    assert_eq!(message.len(), 511);
}
