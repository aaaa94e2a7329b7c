//! The released names of items in `marks/`.

pub(crate) mod keeper {
    pub use crate::marks::keeper::{
        AdmissionError as Refused, AdmittedFlight as Admitted, ExpiryWaiter as LapseWaiter,
        ExpiryWaiter as Place, FenceClaim as Ask, FencePage as Page, FlightCut as Cut, FlightWatch as Watch,
        LoadedMarks as Marks, LockUpdate as LockNews, LostResponse as Lost, PendingAdmission as Admission,
        ResetRequest as Reset, TokenIssuers as Issuers,
    };
}

pub(crate) mod ledger {
    pub use crate::marks::ledger::{
        CommitCallback as Done, LedgerContents as Contents, LedgerError as StoreError, MarkChange as Change,
        RecoveryRecord as Footprint, ResetAudit as Audit, RunMarker as Found,
    };

    pub(crate) mod etcd {
        pub use crate::config::EtcdTls as Tls;
        pub use crate::marks::ledger::etcd::{
            AdoptionResult as Adopted, EtcdAgent as Agent, EtcdLedgerLogin as Login,
            EtcdLedgerSettings as Settings, EtcdOpenError as OpenError, OwnershipEvent as Event,
            OwnershipRole as Role, OwnershipStatus as Status, PrefixReader as Reader, PrefixSummary as View,
        };
    }

    pub(crate) mod file {
        pub use crate::marks::ledger::file::{FileOpenError as OpenError, OfflineLedger as Offline};
    }

    pub(crate) mod vacant {
        pub use crate::marks::ledger::vacant::StandbyLedger as Vacant;
    }
}

pub(crate) mod watcher {
    pub use crate::marks::watcher::LockWatcher as Watcher;
}
