//! Names are text, however they are kept.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use proptest::prelude::*;
use specs::codec::{Reader, Value};
use specs::id::{
    ACCOUNT_DEPTH_MAX, AccountId, NAME_LEN_MAX, NodeId, REQUEST_ID_LEN_MAX, RequestId,
};

#[test]
fn names_of_every_length_are_kept_and_travel() {
    for len in 1..=REQUEST_ID_LEN_MAX {
        let text = "x".repeat(len);
        let request = RequestId::new(&text).unwrap();
        assert_eq!(request.as_str(), text);
        let mut bytes = Vec::new();
        request.put(&mut bytes);
        assert_eq!(RequestId::get(&mut Reader::new(&bytes)), Ok(request));
        assert_eq!(NodeId::new(&text).is_ok(), len <= NAME_LEN_MAX);
    }
    assert!(RequestId::new(&"x".repeat(REQUEST_ID_LEN_MAX + 1)).is_err());
}

/// The rule as the manual states it, for short texts.
fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text.trim_matches(['-', '.']) == text
        && !text.contains("..")
        && text.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '-' | '.'))
}

#[test]
fn all_short_texts_follow_the_rules_of_names_and_accounts() {
    let mut texts = vec![String::new(), "a/b/c".to_owned()];
    for _ in 0..=5 {
        for text in &texts {
            assert_eq!(NodeId::new(text).is_ok(), is_name(text), "{text}");
            let names: Vec<&str> = text.split('/').collect();
            let is_account = names.len() <= ACCOUNT_DEPTH_MAX && names.iter().all(|it| is_name(it));
            assert_eq!(AccountId::new(text).is_ok(), is_account, "{text}");
            let Ok(account) = AccountId::new(text) else { continue };
            let ancestors = (1..=names.len()).map(|depth| names[..depth].join("/"));
            assert!(account.line().map(|it| it.to_string()).eq(ancestors), "{text}");
        }
        let longer =
            texts.iter().flat_map(|text| "a0-./A".chars().map(move |it| format!("{text}{it}")));
        texts = longer.collect();
    }
}

proptest! {
    #[test]
    fn names_are_ordered_as_their_texts(
        prefix in "[a-b0]{0,40}",
        one in "[a-b0]{1,23}",
        another in "[a-b0]{1,23}",
    ) {
        // Texts are compared by words, so they must differ in any word.
        let one = format!("{prefix}{one}");
        let another = format!("{prefix}{another}");
        let a = NodeId::new(&one).unwrap();
        let b = NodeId::new(&another).unwrap();
        prop_assert_eq!(a.cmp(&b), one.cmp(&another));
        prop_assert_eq!(a == b, one == another);
        prop_assert_eq!(a.as_str(), one.as_str());
        let a = RequestId::new(&one).unwrap();
        let b = RequestId::new(&another).unwrap();
        prop_assert_eq!(a.cmp(&b), one.cmp(&another));
    }
}
