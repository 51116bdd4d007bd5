//! Procedural macros, which other crates reach through `world`.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens as _, format_ident, quote};
use syn::{FnArg, ItemFn, Pat, ReturnType, Signature, parse_macro_input, parse_quote};

/// Compiles the body of an `async fn` in its own crate, instead of in each crate that awaits it.
///
/// The signature and the future's auto traits stay the same. Each call allocates, so this suits
/// entry points and slow paths. It cannot help a generic function, which its callers compile.
#[proc_macro_attribute]
pub fn compile_once(
    _arguments: proc_macro::TokenStream,
    item: proc_macro::TokenStream,
) -> proc_macro::TokenStream {
    let function = parse_macro_input!(item as ItemFn);
    expand(&function).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Runs an `async` test in virtual time, with a network in memory. It goes above `#[test]`, and
/// the test gets its world from `test_world`.
///
/// Blocking work runs as ordinary tasks. If it waits for other work, write
/// `#[virtual_time(threads)]`, which gives it threads.
#[proc_macro_attribute]
pub fn virtual_time(
    arguments: proc_macro::TokenStream,
    item: proc_macro::TokenStream,
) -> proc_macro::TokenStream {
    let ItemFn { attrs, vis, sig, block, .. } = parse_macro_input!(item as ItemFn);
    let blocks_on_threads = match arguments.to_string().as_str() {
        "" => false,
        "threads" => true,
        _ => return quote!(compile_error!("expected no argument, or `threads`");).into(),
    };
    let signature = Signature { asyncness: None, ..sig };
    let test = quote! {
        #(#attrs)*
        #vis #signature {
            let test = ::std::boxed::Box::pin(async #block);
            ::world::testing::run_in_virtual_time(#blocks_on_threads, test);
        }
    };
    test.into()
}

/// Splits the function in three: the original signature, a plain function that starts the future,
/// and the original body.
fn expand(function: &ItemFn) -> syn::Result<TokenStream> {
    let ItemFn { attrs, vis, sig, block, .. } = function;
    let is_generic = sig.generics.type_params().next().is_some()
        || mentions(sig.inputs.to_token_stream(), "impl");
    if sig.asyncness.is_none() || is_generic {
        return Err(syn::Error::new_spanned(sig, "expected an `async fn` that is not generic"));
    }
    let (outer, arguments) = forwarding_signature(sig);
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    let start = Signature {
        ident: format_ident!("{}_start", sig.ident),
        asyncness: None,
        output: parse_quote!(-> impl ::core::future::Future<Output = #output>),
        ..outer.clone()
    };
    let body = Signature { ident: format_ident!("{}_body", sig.ident), ..sig.clone() };
    let (start_name, body_name) = (&start.ident, &body.ident);

    // A nested function cannot use `Self`, so the helpers of a method become methods too.
    let is_method = sig.receiver().is_some() || mentions(quote!(#sig #block), "Self");
    let scope = is_method.then(|| quote!(Self::));
    let helpers = quote! {
        #[inline(never)]
        #start { ::world::Compiled::new(#scope #body_name(#(#arguments),*)) }
        #body #block
    };
    let (beside, inside) = if is_method { (Some(helpers), None) } else { (None, Some(helpers)) };
    Ok(quote! {
        #(#attrs)*
        #vis #outer { #inside #scope #start_name(#(#arguments),*).await }
        #beside
    })
}

/// Returns the signature with a plain name in place of each pattern, and those names.
fn forwarding_signature(original: &Signature) -> (Signature, Vec<TokenStream>) {
    let mut signature = original.clone();
    let mut names = Vec::new();
    for (index, input) in signature.inputs.iter_mut().enumerate() {
        match input {
            FnArg::Receiver(receiver) => {
                receiver.mutability = None;
                names.push(receiver.self_token.to_token_stream());
            }
            FnArg::Typed(typed) => {
                let name = match &*typed.pat {
                    Pat::Ident(pattern) => pattern.ident.clone(),
                    _ => format_ident!("argument_{index}"),
                };
                *typed.pat = parse_quote!(#name);
                names.push(name.into_token_stream());
            }
        }
    }
    (signature, names)
}

fn mentions(tokens: TokenStream, word: &str) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Ident(ident) => ident == word,
        TokenTree::Group(group) => mentions(group.stream(), word),
        TokenTree::Punct(_) | TokenTree::Literal(_) => false,
    })
}
