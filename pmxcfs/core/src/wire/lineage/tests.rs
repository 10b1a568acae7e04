use proptest::prelude::*;

use super::*;

fn sample_lineage() -> Lineage {
    Lineage {
        cluster: Some(7),
        promised: Term::new(9),
        term: Term::new(8),
        is_mixed: false,
        is_detached: true,
        is_shared: false,
        was_writable: false,
        partners: Vec::new(),
        is_recovering: false,
        idle_since: None,
        trust: Trust::Repaired {
            until: TreeVersion(10),
        },
        offline: Some(Offline {
            kind: OfflineKind::Forced,
            base: TreeVersion(11),
        }),
        spans: vec![Span {
            session: SessionId(12),
            start: TreeVersion(13),
            term: Term::new(14),
        }],
        nodes: vec![15],
        repaired: None,
        unproven: BTreeMap::new(),
        lost_receipts: None,
    }
}

fn sample() -> Claim {
    Claim {
        nonce: 1,
        version: TreeVersion(2),
        mtime: 3,
        sum: 4,
        conf: 16,
        is_blank: false,
        maybe_confirmed: TreeVersion(5),
        config_version: 6,
        votes: vec![(1, 1), (2, 3)],
        continuous_members: vec![2],
        lineage: sample_lineage(),
        committed: TreeVersion(17),
        newest: 19,
        recent: vec![(TreeVersion(20), 21)],
        proven: Some(TreeVersion(22)),
        reports: vec![(23, TreeVersion(24))],
        is_slow: true,
        activity: Activity {
            is_serving: false,
            is_merging: true,
            is_withholding: true,
        },
        index: Some([7; 32]),
        running: Running {
            guests: [29].into(),
            locks: [30].into(),
            last_release: TreeVersion(31),
            partners: vec![32],
        },
        ring: vec![33],
        knowledge: Knowledge {
            is_up_to_date: true,
            has_earlier_record: false,
            companions: Some(vec![34]),
            ..Knowledge::default()
        },
        departure: Some(Departure {
            base: 25,
            has_erased: true,
            deleted: [(26, true)].into(),
            replaced: [(27, TreeVersion(28))].into(),
        }),
    }
}

/// Databases hold these bytes.
#[test]
fn lineage_keeps_its_format() {
    let text = crate::test_support::hex(&sample_lineage().encode());
    let fields = "0700000000000000 0900000000000000 0800000000000000 02 02 0a00000000000000 \
                  03 0b00000000000000 01000000 0c00000000000000 0d00000000000000 \
                  0e00000000000000 01000000 0f000000";
    assert_eq!(text, fields.replace(' ', ""));
    for (repaired, unproven, lost_receipts, rest) in [
        (Some(TreeVersion(18)), None, None, "1200000000000000"),
        (
            None,
            None,
            Some(TreeVersion(24)),
            "0000000000000000 00000000 1800000000000000",
        ),
        (
            None,
            Some((SessionId(12), TreeVersion(23))),
            None,
            "0000000000000000 01000000 0c00000000000000 1700000000000000",
        ),
    ] {
        let lineage = Lineage {
            repaired,
            unproven: unproven.into_iter().collect(),
            lost_receipts,
            ..sample_lineage()
        };
        let bytes = lineage.encode();
        assert_eq!(
            crate::test_support::hex(&bytes),
            text.clone() + &rest.replace(' ', "")
        );
        assert_eq!(Lineage::decode(bytes), Ok(lineage));
    }
}

#[test]
fn partners_follow_the_fields_that_earlier_releases_know() {
    let lineage = Lineage {
        partners: vec![2],
        ..sample_lineage()
    };
    let rest = "0000000000000000 00000000 0000000000000000 01000000 02000000";
    let [with, without] =
        [&lineage, &sample_lineage()].map(|it| crate::test_support::hex(&it.encode()));
    assert_eq!(with, without + &rest.replace(' ', ""));
    assert_eq!(Lineage::decode(lineage.encode()), Ok(lineage));
}

/// The sample has so many bytes after its flags, and so many that level 2 has added.
const AFTER_FLAGS: usize = 116;
const OF_LEVEL_2: usize = 10;

#[test]
fn claim_may_grow_and_shows_its_level_by_its_length() {
    let bytes = sample().encode();
    let longer = [&bytes[..], b"later field"].concat();
    assert_eq!(Claim::decode(longer.into()), Ok(sample()));
    for len in 0..=bytes.len() {
        let claim = Claim::decode(bytes.slice(..len));
        match bytes.len() - len {
            0 => assert_eq!(claim, Ok(sample())),
            OF_LEVEL_2 => assert_eq!(claim, Err(ClaimError::TooOld { is_serving: false })),
            cut if cut <= AFTER_FLAGS => {
                assert!(matches!(claim, Err(ClaimError::Malformed(_))), "{len}")
            }
            _ => assert_eq!(claim, Err(ClaimError::TooOld { is_serving: true })),
        }
    }
}

/// Level 2 ignores the level, the new flags and what follows its own fields.
#[test]
fn level_3_only_adds_to_the_claim() {
    let (mut old, mut new) = (sample(), sample());
    old.knowledge.has_older_level = true;
    new.knowledge.has_kept_ring = true;
    new.knowledge.majority = Term::new(36).map(|term| Majority { cluster: 35, term });
    let start = old.encode().len() - OF_LEVEL_2;
    for (claim, rest) in [
        (old, "02 05 01000000 22000000"),
        (
            new,
            "03 1d 01000000 22000000 2300000000000000 2400000000000000",
        ),
    ] {
        let bytes = claim.encode();
        assert_eq!(
            crate::test_support::hex(&bytes[start..]),
            rest.replace(' ', "")
        );
        assert_eq!(Claim::decode(bytes), Ok(claim));
    }
}

#[test]
fn claim_without_the_last_flag_is_too_old() {
    let mut bytes = sample().encode().to_vec();
    let at = bytes.len() - AFTER_FLAGS - 1;
    assert_eq!(bytes[at], 0b1110_1110);
    for is_serving in [false, true] {
        bytes[at] = 0b0110_1110 | u8::from(is_serving);
        let claim = Claim::decode(bytes.clone().into());
        assert_eq!(claim, Err(ClaimError::TooOld { is_serving }));
    }
}

proptest! {
    #[test]
    fn damaged_claim_is_rejected_or_stable(at in 0usize..150, byte: u8) {
        let mut bytes = sample().encode().to_vec();
        bytes[at] = byte;
        if let Ok(claim) = Claim::decode(bytes.into()) {
            prop_assert_eq!(Claim::decode(claim.encode()), Ok(claim));
        }
    }
}
