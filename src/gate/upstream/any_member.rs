//! A [`Member`] of any protocol, so that the code that keeps asking it is compiled once.

use std::any::Any;

use futures_util::future::BoxFuture;

use super::asking::{Member, PollError};

/// It gives answers of the type `A`.
pub(super) struct AnyMember<A>(Box<dyn DynMember<A>>);

type AnyLink = Box<dyn Any + Send>;

trait DynMember<A>: Send + Sync {
    fn open_any(&self) -> BoxFuture<'_, Result<AnyLink, PollError>>;

    fn ask_any<'a>(&'a self, link: &'a mut AnyLink) -> BoxFuture<'a, Result<A, PollError>>;
}

impl<A> AnyMember<A> {
    pub(super) fn new(member: impl Member<Answer = A>) -> AnyMember<A> {
        AnyMember(Box::new(member))
    }
}

impl<A: Send + 'static> Member for AnyMember<A> {
    type Link = AnyLink;
    type Answer = A;

    async fn open(&self) -> Result<AnyLink, PollError> {
        self.0.open_any().await
    }

    async fn ask(&self, link: &mut AnyLink) -> Result<A, PollError> {
        self.0.ask_any(link).await
    }
}

impl<M: Member> DynMember<M::Answer> for M {
    fn open_any(&self) -> BoxFuture<'_, Result<AnyLink, PollError>> {
        Box::pin(async { Ok(Box::new(self.open().await?) as AnyLink) })
    }

    fn ask_any<'a>(&'a self, link: &'a mut AnyLink) -> BoxFuture<'a, Result<M::Answer, PollError>> {
        Box::pin(self.ask(link.downcast_mut().expect("this member has opened the link")))
    }
}
