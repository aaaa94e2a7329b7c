//! The keys for PROXY headers, which several protocols have.

use super::reader::{Places, Reader};
use super::shape::Form;
use super::values::whole;
use crate::scalars;

scalars! {
    /// The kind of a TLV of a PROXY header.
    Tlv(u8): "the kind of a TLV", "kinds of TLVs", Form::Number(1, 255, "0x[0-9a-fA-F]{1,2}|[0-9]+"), tlv;
}

/// Whether each connection begins with a PROXY header. `written` is the key `accept_proxy` of `places`.
pub fn accept_proxy(reader: &mut Reader, places: &Places, written: Option<bool>, reads_tlvs: bool) -> bool {
    match written {
        None => {
            reader.imply(places, "accept_proxy", reads_tlvs);
            reads_tlvs
        }
        Some(false) if reads_tlvs => {
            let message = format!(
                "{}: the rule reads a TLV, which needs a PROXY header; leave this key out, or write true",
                places.path("accept_proxy")
            );
            reader.problem(places.key("accept_proxy"), message);
            false
        }
        Some(accepted) => accepted,
    }
}

fn tlv(text: &str) -> Result<u8, String> {
    let kind = match text.strip_prefix("0x") {
        Some(digits) if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_hexdigit()) => {
            u8::from_str_radix(digits, 16).ok()
        }
        Some(_) => None,
        None => whole(text).and_then(|n| u8::try_from(n).ok()),
    };
    match kind {
        Some(3) => Err(format!(
            "{text:?} is the TLV of the header's checksum; for your own TLVs, use 0xE0 to 0xEF"
        )),
        Some(4) => Err(format!(
            "{text:?} is the TLV for padding (NOOP); for your own TLVs, use 0xE0 to 0xEF"
        )),
        Some(kind @ 1..) => Ok(kind),
        Some(0) | None => Err(format!(
            "{text:?} is not the kind of a TLV, from 0x01 to 0xFF; for your own TLVs, use 0xE0 to 0xEF"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::tlv;

    #[test]
    fn a_tlv_has_a_kind_that_nothing_else_means() {
        assert_eq!(
            (tlv("0xE0"), tlv("0xef"), tlv("234"), tlv("0x2")),
            (Ok(0xe0), Ok(0xef), Ok(234), Ok(2))
        );
        for bad in ["0xE00", "256", "0", "0x", "E0", "3", "0x04", "-1", "0x+1", ""] {
            assert!(tlv(bad).is_err(), "{bad:?}");
        }
    }
}
