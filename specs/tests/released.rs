//! Golden copies of the texts that released programs parse or replicate. Never edit one.

use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode, FaultDetail, Redirect, RefusedCall};
use specs::id::ControllerId;
use specs::job::JobFeature;
use specs::released::gpu::{self, CordonKind, QuarantineCause};
use specs::released::{self, first_exit, reason};
use specs::unit::Millis;

struct Golden {
    detail: FaultDetail,
    bytes: &'static [u8],
    /// The same fault from a release without details.
    released: Fault,
}

fn faults() -> [Golden; 6] {
    let redirect = Redirect { id: Some(ControllerId(2)), addresses: "a:1,b:1".into() };
    let call = RefusedCall { caller: "ada (viewer)".into(), method: "job.submit".into() };
    let no_account = "the job names no account, and ada has no default account";
    let hint = "name one with --account, or let an admin run `federation user set ada --account A`";
    [
        Golden {
            detail: FaultDetail::Redirect(redirect),
            bytes: b"\x0a\x0b\x08\x02\x12\x07a:1,b:1",
            released: Fault::new(FaultCode::NotLeader, "")
                .with_hint("leader=a:1,b:1 controller=c2"),
        },
        Golden {
            detail: FaultDetail::Redirect(Redirect { id: None, addresses: "a:1".into() }),
            bytes: b"\x0a\x05\x12\x03a:1",
            released: Fault::new(FaultCode::NotLeader, "").with_hint("leader=a:1"),
        },
        Golden {
            detail: FaultDetail::RetryAfter(Millis(700)),
            bytes: b"\x10\xbc\x05",
            released: Fault::new(FaultCode::Busy, "").with_hint("retry-after-ms=700"),
        },
        Golden {
            detail: FaultDetail::StaleReport(()),
            bytes: b"\x1a\x00",
            released: Fault::new(FaultCode::Conflict, "a later report was taken in"),
        },
        Golden {
            detail: FaultDetail::RefusedCall(call),
            bytes: b"\x22\x1a\x0a\x0cada (viewer)\x12\x0ajob.submit",
            released: Fault::new(FaultCode::Forbidden, "ada (viewer) may not call job.submit"),
        },
        Golden {
            detail: FaultDetail::NoDefaultAccount("ada".into()),
            bytes: b"\x2a\x03ada",
            released: Fault::new(FaultCode::InvalidArgument, no_account).with_hint(hint),
        },
    ]
}

#[test]
fn a_detail_is_sent_with_its_released_text() {
    for Golden { detail, bytes, released } in faults() {
        let encoded_detail = Some(Box::new(Blob(bytes.to_vec())));
        assert_eq!(Fault::of(released.code, &detail), Fault { encoded_detail, ..released });
    }
}

#[test]
fn a_released_text_yields_its_detail() {
    for Golden { detail, released, .. } in faults() {
        assert_eq!(released.detail(), Some(detail));
    }
}

#[test]
fn a_reworded_fault_keeps_its_detail() {
    for Golden { detail, released, .. } in faults() {
        let mut fault = Fault::of(released.code, &detail).with_hint("retry-after-ms=1");
        fault.message = "other words".into();
        assert_eq!(Fault::decode(&fault.encode()).unwrap().detail(), Some(detail));
    }
}

#[test]
fn an_unknown_or_damaged_detail_is_ignored_and_forwarded() {
    for bytes in [vec![0xfa, 0x07, 1, 9], vec![0x0a, 9], vec![]] {
        let encoded_detail = Some(Box::new(Blob(bytes)));
        let sent = Fault { encoded_detail, ..Fault::new(FaultCode::Busy, "later") }.encode();
        let fault = Fault::decode(&sent).unwrap();
        assert_eq!(fault.detail(), None);
        assert_eq!(fault.encode(), sent);
        assert_eq!(fault.with_hint("retry-after-ms=5").retry_after(), Some(Millis(5)));
    }
}

#[test]
fn a_similar_text_yields_no_detail() {
    for fault in [
        Fault::new(FaultCode::Busy, "a later report was taken in"),
        Fault::new(FaultCode::Busy, "").with_hint("retry-after-ms=soon"),
        Fault::new(FaultCode::NotLeader, "").with_hint("leader="),
        Fault::new(FaultCode::Forbidden, "ada may not call job.submit on behalf of another"),
    ] {
        assert_eq!(fault.detail(), None, "{fault:?}");
    }
}

#[test]
fn refusals_without_a_detail_keep_their_texts() {
    assert_eq!(released::REVOKED, "revoked: ");
    assert_eq!(released::NO_SUCH_ROUTE, "there is no such route");
    assert!(released::lacks_batch_cancel(&Fault::new(FaultCode::NotFound, "there is no job ``")));
    assert!(!released::lacks_batch_cancel(&Fault::new(FaultCode::NotFound, "there is no job `a`")));
}

#[test]
fn quarantines_keep_their_texts() {
    let text = "the driver asks for a reset; then the driver reported Xid 79; then bit 3";
    let reasons = [gpu::driver_request("a reset"), gpu::xid_reported(79), "bit 3".into()];
    assert_eq!(reasons.join(gpu::THEN), text);
    let causes = [QuarantineCause::DriverRequest, QuarantineCause::Xid(79), QuarantineCause::Other];
    assert_eq!(QuarantineCause::read_all(text), causes);
    for text in [
        "it could not be judged 3 times",
        "the driver does not answer for it",
        "it is suspect too often: the driver reported Xid 79",
        "wave: clocks are low because of a power brake",
        "counters: clocks are low because of a power brake",
        "tensor_wgmma_bf16: SM 3",
        "tensor_tcgen05_bf16: SM 3",
    ] {
        assert_eq!(QuarantineCause::read_all(text), [QuarantineCause::Obsolete], "{text}");
    }
}

#[test]
fn cordons_keep_their_texts() {
    for (kind, text) in [
        (CordonKind::Behind, "behind its fleet: fp32"),
        (CordonKind::Differs, "differs from its fleet: fp32"),
        (CordonKind::Operator, "fp32"),
    ] {
        assert_eq!(kind.write(&"fp32"), text);
        assert_eq!(CordonKind::read(text), kind);
    }
}

#[test]
fn replicated_reasons_keep_their_texts_and_are_reworded_for_listings() {
    for (stored, text) in [
        (reason::UNPROVEN, "no proof of its health has come"),
        (reason::DRAIN_DEADLINE, "its node was drained, and the deadline was over"),
        (reason::GANG_NODE_LEFT, "another node of its gang leaves the site"),
        (reason::CANCELLED_BEFORE_RETRY, "cancelled between two tries"),
        (reason::NO_OUTCOME, "no part said how it ended"),
        (reason::NODE_SILENT, "its node was not heard for longer than a lease"),
        (reason::RESTART_AFTER, "its node was silent for as long as it allows"),
        (reason::NODE_REMOVED, "its node was taken out of the site"),
        (reason::HOST_CUT_OFF, "its host was cut off before it heard of it"),
        (reason::HOST_SILENT, "its host was not heard for longer than a loan"),
        (reason::UNREADABLE_SPEC, "what the job asks for cannot be read"),
        (reason::FOREIGN_FILES, "its files are not those of its home"),
        (reason::UNLENDABLE_NEEDS, "it asks for more of its nodes than a loan can carry"),
        (reason::SLOTS_MISMATCH, "its slots do not make up its gang"),
        (reason::NODES_MISMATCH, "its nodes are not, or do not stand, as it asks for"),
    ] {
        assert_eq!(stored, text);
        assert_ne!(reason::shown(stored), text);
    }
    assert_eq!(reason::shown("bit 3"), "bit 3");
}

#[test]
fn views_keep_the_words_that_clients_recognise() {
    assert_eq!([reason::STOPPED, reason::REFUSED, reason::TIME], ["stopped", "refused", "time"]);
    assert!(reason::is_stopped("stopped: drained") && !reason::is_stopped("lost"));
    assert!(reason::only_waiting_helps("time: 5 s") && !reason::only_waiting_helps("their end"));
    assert_eq!(first_exit::ended_first(2), "task 2 ended first");
}

#[test]
fn feature_names_in_stored_refusals_keep_their_text() {
    assert_eq!(JobFeature::StartsOnFirst.field(), "`spec.run.startsOn: first`");
    assert_eq!(JobFeature::EndsWithFirst.field(), "`spec.run.endsWith: first`");
    assert_eq!(JobFeature::OutputFiles.field(), "`spec.run.stdout` or `stderr`");
    assert_eq!(JobFeature::NoGpus.field(), "`spec.resources.gpus.count: 0`");
    assert_eq!(JobFeature::Image.field(), "`spec.run.image`");
    assert_eq!(JobFeature::ImageGpus.field(), "`spec.run.image` with GPUs");
    assert_eq!(JobFeature::Files.field(), "`spec.inputs`, `outputs` or `checkpoint`");
    assert_eq!(JobFeature::CheckpointLogs.field(), "`spec.checkpoint.logs`");
    assert_eq!(JobFeature::BatchScript.field(), "`spec.slurm.script`");
    assert_eq!(JobFeature::PodOptions.field(), "Kubernetes Jobs (`spec.kubernetes`)");
    assert_eq!(JobFeature::NamespaceObjects.field(), "claims, Secrets or ConfigMaps");
    assert_eq!(JobFeature::Interactive.field(), "`--interactive`");
}
