//! The released names of items in `decide/`.

pub use crate::decide::membership as crew;

pub(crate) mod fence {
    pub use crate::decide::fence::{
        ArrivalDecision as Arrival, ClaimComparison as Comparison, FastPath as Door, FenceCore as Core,
        FenceEffects as Effects, FenceEntry as Entry, FenceHandle as Held, FenceStep as Step,
        FenceTable as Table, FenceTableBuilder as TableBuilder, FenceUsage as Usage, LockedFence as Party,
        PersistRequest as Persist, ResourceKey as Key,
    };
}

pub(crate) mod membership {
    pub use crate::decide::membership::{
        JoinResult as Standing, LocalChange as Own, MarkLevel as Level, Membership as Seat,
        PendingChange as Want, PlanContext as Around, PlannedOp as Act, PlannedStep as Plan,
        ProposedToken as Offer, ResourceView as View, TxnCondition as Test,
    };
}

pub(crate) mod owner {
    pub use crate::decide::owner::{
        AttemptOutcome as Verdict, LeaseValidity as Validity, MarkWriteAttempt as Attempt,
        OwnerOverlap as Overlap, RunMarker as Marker, StoredMark as Held, TakeOverPlan as TakeOver,
        ValidityChange as Turn,
    };
}

pub(crate) mod rules {
    pub use crate::decide::rules::{
        ClientAllowlist as Allow, ClientIdentity as Sender, FenceSummary as Fenced, FormerRules as Former,
        HeadMatch as Tried, HttpDenial as Denial, HttpDenial as Refusal, HttpFence as FenceRule,
        HttpRule as Rule, HttpRuleInput as Request, HttpRules as RuleSet, HttpTokenCarrier as Carrier,
        HttpVerdict as Judgement, IncomparableMarks as Misfits, InvalidClaims as Unfit,
        MissingTokenPolicy as Missing, NameShape as Shape, PathPattern as Pattern, PathStrictness as Paths,
        RawToken as Sent, ReadPolicy as Reads, RenameEffect as Renaming, RequestConditions as Conditions,
        ResourceTemplate as Template, RuleAction as Action, RuleConstraints as Demands, RuleList as Rules,
        RuleMode as Mode, RuleScratch as Scratch, S3Domains as Domains, SessionOpening as Opening,
        TokenClaim as Claim, TokenKinds as Kinds, TokenScope as Scope, UnmatchedPolicies as Unmatched,
        UnmatchedPolicy as Policy,
    };

    pub(crate) mod database {
        pub use crate::decide::rules::database::{
            DatabaseLogin as Login, ResourceNaming as Naming, SessionAccess as Access,
        };
    }

    pub(crate) mod why {
        pub use crate::decide::rules::why::{
            describe_token as came, describe_token_source as origin, explain_match as why,
            explain_nearest_rule as nearly,
        };
    }

    pub(crate) mod redis {
        pub use crate::decide::rules::redis::{
            BeginSearch as Begin, CommandFlags as Flags, CommandKey as Key, CommandSpec as Command,
            CommandTable as Table, ConnectionTokens as Identity, FindKeys as Find, KeyAccess as Access,
            KeyLookup as Touched, NoTokenError as NoToken, PresentedToken as Presented,
            RedisClaim as Claimed, RedisDenial as Denial, RedisRuleInput as Act, RedisScratch as Notes,
            RedisTokenCarrier as Carrier, RedisVerdict as Verdict, SingleKeyCommand as Usual,
            TokenChange as Change,
        };
    }
}
