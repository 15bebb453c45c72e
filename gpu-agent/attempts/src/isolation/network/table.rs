//! An nftables table that belongs to a netlink socket. The kernel removes it when the socket is
//! closed, and lets no other program change or flush it. The program `nft` cannot hand over such a
//! table, so the messages are encoded here.

use std::io;

use nix::libc;
use rustix::net::netlink::NETFILTER;

use super::netlink::{APPEND, CREATE, CREATE_NEW, NetlinkSocket, Payload};
use super::rule::Rule;

const NFNL_SUBSYS_NFTABLES: u8 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 16;
const NFNL_MSG_BATCH_END: u16 = 17;
const NFT_MSG_NEWTABLE: u8 = 0;
const NFT_MSG_NEWCHAIN: u8 = 3;
const NFT_MSG_NEWRULE: u8 = 6;
const NFT_MSG_DELRULE: u8 = 8;
const NFPROTO_INET: u8 = 1;
const NFTA_TABLE_NAME: u16 = 1;
const NFTA_TABLE_FLAGS: u16 = 2;
const NFT_TABLE_F_OWNER: i32 = 2;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_HOOK: u16 = 4;
const NFTA_CHAIN_TYPE: u16 = 7;
const NFTA_HOOK_HOOKNUM: u16 = 1;
const NFTA_HOOK_PRIORITY: u16 = 2;
const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_EXPRESSIONS: u16 = 4;

#[derive(Debug)]
pub(crate) struct Table {
    socket: NetlinkSocket,
    name: String,
}

pub(super) struct Chain {
    name: &'static str,
    /// None for a chain that only other chains enter.
    hook: Option<Hook>,
    rules: Vec<Rule>,
}

/// Where packets enter a chain. A lower priority comes first.
#[derive(Clone, Copy)]
pub(super) struct Hook {
    kind: &'static str,
    point: i32,
    priority: i32,
}

impl Hook {
    pub(super) const INPUT: Self = Self::new("filter", libc::NF_INET_LOCAL_IN, -10);
    pub(super) const FORWARD: Self = Self::new("filter", libc::NF_INET_FORWARD, -10);
    /// It follows connection tracking, and precedes NAT.
    pub(super) const OUTPUT: Self = Self::new("filter", libc::NF_INET_LOCAL_OUT, -150);
    /// A packet whose mark changes is routed again.
    pub(super) const REROUTE: Self = Self { kind: "route", ..Self::OUTPUT };
    pub(super) const INCOMING_DNAT: Self = Self::new("nat", libc::NF_INET_PRE_ROUTING, -100);
    pub(super) const OUTGOING_DNAT: Self = Self::new("nat", libc::NF_INET_LOCAL_OUT, -100);
    pub(super) const SNAT: Self = Self::new("nat", libc::NF_INET_POST_ROUTING, 99);

    const fn new(kind: &'static str, point: i32, priority: i32) -> Self {
        Self { kind, point, priority }
    }

    pub(super) const fn shifted(self, offset: i32) -> Self {
        Self { priority: self.priority + offset, ..self }
    }
}

impl Chain {
    pub(super) fn new(name: &'static str, rules: impl IntoIterator<Item = Rule>) -> Self {
        Self { name, hook: None, rules: rules.into_iter().collect() }
    }

    pub(super) fn at(self, hook: Hook) -> Self {
        Self { hook: Some(hook), ..self }
    }
}

impl Table {
    /// Creates `inet NAME` in the calling thread's namespace, in one transaction.
    pub(super) fn create(name: &str, chains: &[Chain]) -> io::Result<Self> {
        let table = Self { socket: NetlinkSocket::open(Some(NETFILTER))?, name: name.to_owned() };
        let payload = table.payload().number(NFTA_TABLE_FLAGS, NFT_TABLE_F_OWNER);
        let mut messages = vec![message(NFT_MSG_NEWTABLE, CREATE_NEW, payload)];
        for chain in chains {
            let mut payload = table.payload().text(NFTA_CHAIN_NAME, chain.name);
            if let Some(Hook { kind, point, priority }) = chain.hook {
                let hook = Payload::default().number(NFTA_HOOK_HOOKNUM, point);
                let hook = hook.number(NFTA_HOOK_PRIORITY, priority);
                payload = payload.nested(NFTA_CHAIN_HOOK, &hook).text(NFTA_CHAIN_TYPE, kind);
            }
            messages.push(message(NFT_MSG_NEWCHAIN, CREATE, payload));
        }
        table.commit(messages, chains)?;
        Ok(table)
    }

    /// Replaces the rules of existing chains, in one transaction.
    pub(super) fn replace(&self, chains: &[Chain]) -> io::Result<()> {
        let payloads = chains.iter().map(|chain| self.payload().text(NFTA_RULE_CHAIN, chain.name));
        self.commit(payloads.map(|it| message(NFT_MSG_DELRULE, 0, it)).collect(), chains)
    }

    fn commit(&self, mut messages: Vec<Vec<u8>>, chains: &[Chain]) -> io::Result<()> {
        for chain in chains {
            let of_chain = self.payload().text(NFTA_RULE_CHAIN, chain.name);
            for rule in &chain.rules {
                let payload = of_chain.clone().nested(NFTA_RULE_EXPRESSIONS, rule.expressions());
                messages.push(message(NFT_MSG_NEWRULE, APPEND, payload));
            }
        }
        let batch = Payload::with_header(&[&[0, 0, 0, NFNL_SUBSYS_NFTABLES]]);
        messages.insert(0, batch.clone().into_message(NFNL_MSG_BATCH_BEGIN, 0));
        messages.push(batch.into_message(NFNL_MSG_BATCH_END, 0));
        self.socket.request(&messages.concat()).map(drop).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot load nftables rules: {error}"))
        })
    }

    /// Tables, chains and rules name their table in the same attribute.
    fn payload(&self) -> Payload {
        Payload::with_header(&[&[NFPROTO_INET, 0, 0, 0]]).text(NFTA_TABLE_NAME, &self.name)
    }
}

fn message(kind: u8, flags: u16, payload: Payload) -> Vec<u8> {
    payload.into_message(u16::from_be_bytes([NFNL_SUBSYS_NFTABLES, kind]), flags)
}
