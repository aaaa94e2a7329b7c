//! The input is the head of a request. Nobody but AWS has signed with the key of its test vectors. So if the gate takes a
//! signature, the request must mean the same as one of those.

use std::sync::LazyLock;

use percent_encoding::percent_decode_str;

use fencegate::internals::wire::login::{HttpLogin, LoginRequestHead};

pub fn check(data: &[u8]) {
    static SIGNED: LazyLock<Vec<Meaning>> = LazyLock::new(|| {
        vectors()
            .filter_map(|(_, head)| meaning_if_signed(head.as_bytes()))
            .collect()
    });
    if let Some(meaning) = meaning_if_signed(data) {
        assert!(SIGNED.contains(&meaning), "nobody has signed {meaning:?}");
    }
}

/// The name and the head of each signed request.
pub fn vectors() -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = include_str!("aws-signatures.txt").split("# ").skip(1);
    all.map(|vector| vector.split_once('\n').unwrap())
}

/// The method, the path, and all that a store reads in the query and the fields.
#[derive(PartialEq, Debug)]
pub struct Meaning(String, Vec<u8>, Vec<[Vec<u8>; 2]>);

pub fn meaning_if_signed(head: &[u8]) -> Option<Meaning> {
    let mut fields = [httparse::EMPTY_HEADER; 128];
    let mut parsed = httparse::Request::new(&mut fields);
    parsed.parse(head).ok().filter(httparse::Status::is_complete)?;
    let request = LoginRequestHead {
        method: parsed.method?,
        target: parsed.path?,
        fields: parsed.headers,
        has_body: false,
    };
    let is_signed = match HttpLogin::read(request, &mut Vec::new()).ok()? {
        HttpLogin::Signature(signature) => {
            signature.check_time(NOW).is_ok() && signature.is_made_with(&signature.derive_key(SECRET))
        }
        HttpLogin::SigV2Url(url) => url.is_made_with(SECRET),
        HttpLogin::Password { .. } | HttpLogin::Basic(_) | HttpLogin::Bearer(_) => false,
    };
    is_signed.then(|| meaning(request))
}

fn meaning(request: LoginRequestHead<'_>) -> Meaning {
    let (path, query) = request.target.split_once('?').unwrap_or((request.target, ""));
    let parameters = query.split('&').filter(|part| !part.is_empty()).map(|part| {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        [name, value].map(|text| percent_decode_str(&text.replace('+', " ")).collect())
    });
    let fields = request.fields.iter().filter_map(|field| {
        let name = field.name.to_lowercase().replace('_', "-");
        (name == "host" || name.starts_with("x-amz-")).then(|| [name.into(), field.value.trim_ascii().into()])
    });
    let mut rest: Vec<_> = parameters.chain(fields).collect();
    rest.sort();
    Meaning(request.method.into(), percent_decode_str(path).collect(), rest)
}

const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
/// 2015-08-30T12:36:00Z
const NOW: i64 = 1_440_938_160;
