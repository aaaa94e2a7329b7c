//! Hides the details of an S3 error from the client, when the gate has added its own secrets to the request. A store
//! that refuses a signature repeats the signature and the session token, as text and in hex. So only the texts of a few
//! known elements stay, and all other text becomes `*`. The length stays the same, so the body can be streamed.

/// How far the XML of an error has been read.
#[derive(Debug, Default)]
pub(crate) struct S3ErrorMask {
    position: XmlPosition,
    /// The start of the last tag.
    tag: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default)]
enum XmlPosition {
    #[default]
    Start,
    Tag,
    ShownText,
    HiddenText,
    /// The body is not XML. It may be compressed.
    NoXml,
}

const VISIBLE_ELEMENTS: &[&[u8]] = &[
    b"Code",
    b"Message",
    b"RequestId",
    b"HostId",
    b"Region",
    b"Resource",
    b"BucketName",
    b"Key",
];
/// Longer than each of [`VISIBLE_ELEMENTS`].
const TAG_BYTES_MAX: usize = 16;

impl S3ErrorMask {
    /// `None` if a response with this status doesn't repeat the request.
    pub(crate) fn for_status(status: u16) -> Option<Box<S3ErrorMask>> {
        matches!(status, 400 | 401 | 403).then(Box::default)
    }

    /// The next piece of the body, as the client may see it.
    pub(crate) fn apply(&mut self, piece: &[u8]) -> Vec<u8> {
        piece
            .iter()
            .map(|&byte| if self.shows(byte) { byte } else { b'*' })
            .collect()
    }

    fn shows(&mut self, byte: u8) -> bool {
        match (self.position, byte) {
            (XmlPosition::Tag, b'>') if VISIBLE_ELEMENTS.contains(&&self.tag[..]) => {
                self.position = XmlPosition::ShownText
            }
            (XmlPosition::Tag, b'>') => self.position = XmlPosition::HiddenText,
            (XmlPosition::Tag, _) if self.tag.len() < TAG_BYTES_MAX => self.tag.push(byte),
            (XmlPosition::Start | XmlPosition::ShownText | XmlPosition::HiddenText, b'<') => {
                self.tag.clear();
                self.position = XmlPosition::Tag;
            }
            (XmlPosition::Tag | XmlPosition::ShownText, _) => {}
            (XmlPosition::Start | XmlPosition::HiddenText, _) if byte.is_ascii_whitespace() => {}
            (XmlPosition::HiddenText, _) => return false,
            (XmlPosition::Start | XmlPosition::NoXml, _) => {
                self.position = XmlPosition::NoXml;
                return false;
            }
        }
        true
    }
}
