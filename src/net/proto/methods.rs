//! A replacement for `#[async_trait]` that compiles quickly.

/// Defines methods of a generated service trait, in place of `#[async_trait]`. The receiver is
/// written as an ordinary argument.
///
/// The traits' methods have lifetime bounds, under which rustc cannot cache a proof that a future is
/// `Send` (<https://github.com/rust-lang/rust/issues/87012>). Those proofs reach openraft's types, and
/// would take minutes. Each body is therefore in a plain function without bounds.
#[macro_export]
macro_rules! grpc_methods {
    ($(async fn $name:ident($service:tt: &$type:ty, $request:tt: $input:ty $(,)?) -> $output:ty $body:block)*) => {$(
        fn $name<'service, 'future>(&'service self, request: $input) -> ::futures::future::BoxFuture<'future, $output>
        where
            'service: 'future,
            Self: 'future,
        {
            fn boxed($service: &$type, $request: $input) -> ::futures::future::BoxFuture<'_, $output> {
                Box::pin(async move $body)
            }
            boxed(self, request)
        }
    )*};
}
