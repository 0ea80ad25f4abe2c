//! FINAL public signatures (bodies follow). Errors are in error.rs: ParseError, PatchError, Cause.
//! Pointer, FieldTest, Test and Patch are Clone + Debug + Eq + Send + Sync.
/*
pub const DEPTH_MAX: usize = 128;
pub const OPERATIONS_MAX: usize = 1_000;
#[derive(Copy)] pub struct Limits { pub document_bytes: usize }

impl Pointer {  // also Display
    pub fn parse(text: &str) -> Result<Pointer, ParseError>;
    pub fn as_str(&self) -> &str;
}
pub fn select<'a>(document: &'a [u8], pointer: &Pointer) -> Option<&'a [u8]>;  // a subslice: Bytes::slice_ref works
pub fn project(document: &[u8], fields: &[Pointer], bytes_max: usize) -> Result<Vec<u8>, Cause>;  // only TooLarge

#[derive(Copy)] pub enum Test { Exists, Missing, Equal, NotEqual, Less, LessOrEqual, Greater, GreaterOrEqual }
impl Test { pub fn code(self) -> u8; pub fn from_code(code: u8) -> Option<Test>; }
impl FieldTest {
    pub fn new(pointer: Pointer, test: Test, operand: &str) -> Result<FieldTest, ParseError>;  // operand is "" for Exists and Missing
    pub fn pointer(&self) -> &Pointer;
    pub fn test(&self) -> Test;
    pub fn operand(&self) -> &str;
    pub fn matches(&self, document: Option<&[u8]>) -> bool;  // None: a missing key or a raw value
}

impl Patch {
    pub fn merge(text: &str) -> Result<Patch, ParseError>;
    pub fn json_patch(text: &str) -> Result<Patch, ParseError>;
    pub fn is_merge(&self) -> bool;
    pub fn as_str(&self) -> &str;
    pub fn apply(&self, document: &[u8], limits: Limits) -> Result<Vec<u8>, PatchError>;  // caps its own work at a multiple of document + patch size
    pub fn locate(&self, error: PatchError) -> Option<(&'static str, String)>;  // ("replace", "/a/b"); None for a merge patch
}
pub fn add(document: &[u8], pointer: &Pointer, by: i64, limits: Limits) -> Result<(Vec<u8>, i64), Cause>;  // new document and sum
*/
