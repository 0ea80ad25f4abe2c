//! Generates random commands and queries of etcd mode, over a few keys that are prefixes of each
//! other and include the bytes that the revision index treats specially.

use std::cmp::Ordering;

use bytes::Bytes;
use kvstore_core::command::etcd::{
    Comparison, EtcdCommand, EtcdOperation, EtcdPut, EtcdTxn, KeySpan, Operand, PutLease,
    RangeQuery, Revision, SortTarget, native_key,
};
use kvstore_core::command::{LeaseUser, TtlSeconds};
use kvstore_core::types::{Key, LeaseId, Value};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

const KEYS: [&[u8]; 9] =
    [b"\0", b"001", b"002", b"a", b"a\0", b"a\0\0", b"a\x01", b"a\xff", b"\xff"];

pub(crate) struct EtcdGenerator<'a> {
    pub(crate) random: &'a mut StdRng,
    /// The store's revision, near which requests choose theirs.
    pub(crate) revision: Revision,
}

impl EtcdGenerator<'_> {
    pub(crate) fn command(&mut self) -> EtcdCommand {
        let user = LeaseUser::Any;
        match self.random.random_range(0..20) {
            0 => EtcdCommand::Compact(self.revision()),
            1 => EtcdCommand::Revoke { id: self.lease(), user },
            2..5 => EtcdCommand::Grant {
                id: self.lease(),
                ttl: TtlSeconds::MIN,
                owner: String::new(),
                leases_max: 10,
            },
            5..12 => EtcdCommand::Txn { txn: EtcdTxn::of(EtcdOperation::Put(self.put())), user },
            _ => EtcdCommand::Txn { txn: self.txn(2), user },
        }
    }

    pub(crate) fn query(&mut self) -> RangeQuery {
        use SortTarget::{CreateRevision, Key, ModRevision, Value, Writes};
        let mut query = RangeQuery::new(self.span());

        query.revision = self.random.random_ratio(1, 3).then(|| self.revision());
        query.limit = self.choose(&[1, 2, 3, u64::MAX, u64::MAX]);
        query.sort = self.choose(&[Key, Key, Key, Writes, CreateRevision, ModRevision, Value]);
        query.is_descending = self.random.random_ratio(1, 3);
        query.keys_only = self.random.random_ratio(1, 4);
        query.count_only = self.random.random_ratio(1, 8);
        match self.random.random_range(0..8) {
            0 => query.mod_revisions = self.revision()..=Revision::MAX,
            1 => query.create_revisions = 0..=self.revision(),
            _ => {}
        }
        query
    }

    /// Returns every key that a command may write.
    pub(crate) fn all_keys() -> impl Iterator<Item = Key> {
        KEYS.into_iter().map(|key| native_key(key).expect("a short key"))
    }

    pub(crate) fn key(&mut self) -> Key {
        native_key(self.choose(&KEYS)).expect("a short key")
    }

    pub(crate) fn value(&mut self) -> Value {
        self.choose(&[Value::Raw(Bytes::new()), Value::Json("1".into()), Value::Json("2".into())])
    }

    pub(crate) fn revision(&mut self) -> Revision {
        (self.revision + 2).saturating_sub(self.random.random_range(0..25))
    }

    fn txn(&mut self, depth: usize) -> EtcdTxn {
        EtcdTxn {
            comparisons: (0..self.random.random_range(0..3)).map(|_| self.comparison()).collect(),
            success: (0..self.random.random_range(0..4)).map(|_| self.operation(depth)).collect(),
            failure: (0..self.random.random_range(0..4)).map(|_| self.operation(depth)).collect(),
        }
    }

    fn comparison(&mut self) -> Comparison {
        let operand = match self.random.random_range(0..5) {
            0 => Operand::Writes(self.random.random_range(-1..3)),
            1 => Operand::CreateRevision(self.revision().cast_signed()),
            2 => Operand::ModRevision(self.revision().cast_signed()),
            3 => Operand::Lease(self.choose(&[0, 1, -1])),
            _ => Operand::Value(self.value().bytes().clone()),
        };
        let expected = self.choose(&[Ordering::Less, Ordering::Equal, Ordering::Greater]);
        Comparison { span: self.span(), operand, expected, is_negated: self.random.random() }
    }

    fn operation(&mut self, depth: usize) -> EtcdOperation {
        match self.random.random_range(0..8) {
            0 if depth > 0 => EtcdOperation::Txn(self.txn(depth - 1)),
            1 => {
                EtcdOperation::Delete { span: self.span(), returns_previous: self.random.random() }
            }
            2..5 => EtcdOperation::Range(self.query()),
            _ => EtcdOperation::Put(self.put()),
        }
    }

    fn put(&mut self) -> EtcdPut {
        let lease = match self.random.random_range(0..10) {
            0 => PutLease::Keep,
            1..3 => PutLease::Attach(self.lease()),
            _ => PutLease::Detach,
        };
        let value = self.random.random_ratio(9, 10).then(|| self.value());
        EtcdPut { key: self.key(), value, lease, returns_previous: self.random.random() }
    }

    fn span(&mut self) -> KeySpan {
        let start = self.choose(&KEYS);
        let end = if self.random.random_ratio(1, 3) { &[] } else { self.choose(&KEYS) };
        KeySpan::from_etcd(start, end)
    }

    fn lease(&mut self) -> LeaseId {
        self.choose(&[LeaseId::MIN, LeaseId::MAX])
    }

    fn choose<T: Clone>(&mut self, items: &[T]) -> T {
        items.choose(self.random).expect("there are items").clone()
    }
}
