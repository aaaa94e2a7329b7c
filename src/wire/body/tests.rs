//! Tables of bodies, each with what a selector finds in it. Most rows are cases on which frameworks differ.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;

use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use httparse::Header;

use super::{BodyFormat, BodySelector, BodyValue, DEPTH_MAX, LazyBody, UnreadableBodyError, VALUES_MAX};

const JSON: &str = "Content-Type: application/json";
const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
const MULTIPART: &str = "Content-Type: multipart/form-data; boundary=XX";
/// The selector's format doesn't read the body.
const UNREAD: &str = "unread";
/// The format reads the body, but the selection has no single reading.
const REFUSED: &str = "refused";

#[test]
fn json_values_are_given_as_they_are_written() {
    for (value, expected) in [
        ("7", "7"),
        ("7.0", "7.0"),
        ("7e0", "7e0"),
        ("-7.9E+1", "-7.9E+1"),
        ("9007199254740993", "9007199254740993"),
        ("9007199254740993.0", "9007199254740993.0"),
        (r#""7""#, "'7'"),
        (r#"" \u0037\/\ud83d\ude00é""#, "' 7/😀é'"),
        (r#""\ud83d""#, REFUSED),
        ("[7]", "Nested"),
        ("{}", "Nested"),
        ("true", "Bool(true)"),
        ("null", "Null"),
    ] {
        check(JSON, &[("$.id", &format!(r#"{{"id": {value}}}"#), expected)]);
    }
}

#[test]
fn json_is_strict() {
    let values = "NaN Infinity 07 +7 7. .7 7e - 0x7 'a' tru [7,] [,] [7} \"\\x\" \"\\u12\" \"\t\" \"a /**/7";
    for value in values.split(' ') {
        check(JSON, &[("$.id", &format!(r#"{{"id":7,"x":{value}}}"#), UNREAD)]);
    }
    for body in [
        " ",
        "{",
        "{id:7}",
        r#"{"id" 7}"#,
        r#"{"id":7,}"#,
        r#"{"id":7}{"id":9}"#,
        "{}\nx",
        "{}\r{}",
        "id=7",
    ] {
        check(JSON, &[("$.id", body, UNREAD)]);
    }
}

#[test]
fn only_json_keys_on_the_path_must_be_plain() {
    check(
        JSON,
        &[
            ("$.id", r#"{"\u0069d":7}"#, "7"),
            ("$.id", r#"{"id":9,"id":7}"#, REFUSED),
            ("$.id", r#"{"id":9,"i\u0064":7}"#, REFUSED),
            ("$.id", r#"{"id":9,"Id":7}"#, REFUSED),
            ("$.id", r#"{"ID":7}"#, REFUSED),
            ("$.sku", "{\"\u{17f}ku\":7}", REFUSED),
            ("$.sku", r#"{"s\u212au":7}"#, REFUSED),
            ("$.größe", r#"{"größe":7,"grösse":9}"#, "7"),
            ("$.größe", r#"{"GRÖßE":7}"#, REFUSED),
            ("$.a.id", r#"{"a":{"id":7},"a":{}}"#, REFUSED),
            (
                "$.id",
                r#"{"id":7,"x":1,"x":2,"y":{"id":1,"id":2},"idx":3,"i":4,"":5}"#,
                "7",
            ),
            ("$.id", r#"{"id":7,"\ud800":"\udc00","x":1e999999}"#, "7"),
            (r#"$['a\\b']["c.'d"]"#, r#"{"a\b":1,"a\\b":{"c.'d":7}}"#, "7"),
        ],
    );
}

#[test]
fn a_json_batch_shows_its_gaps() {
    check(
        JSON,
        &[
            (
                "$.o[*].id",
                r#"{"o":[{"id":7},{},5,{"id":9}]}"#,
                "7 Absent Absent 9",
            ),
            ("$.o[*].id", r#"{"o":[{}]}"#, "Absent"),
            ("$.o[*].id", r#"{"o":[]}"#, ""),
            ("$.o[*].id", r#"{"o":null}"#, ""),
            ("$.o[*].id", "{}", ""),
            ("$.o[*].id", r#"{"o":{"a":{"id":7}}}"#, REFUSED),
            ("$.o[*]", r#"{"o":7}"#, REFUSED),
            (
                "$[*].o[*]",
                r#"[{"o":[7,8]},{"o":[]},{},{"o":null}]"#,
                "7 8 Absent Absent",
            ),
            ("$.o[1]", r#"{"o":[[1,2],7]}"#, "7"),
            ("$.o[2]", r#"{"o":[9,7]}"#, ""),
            ("$.o[0]", r#"{"o":{"id":7}}"#, ""),
            ("$.o[0]", r#"{"o":{"0":7}}"#, REFUSED),
            ("$.o['0']", r#"{"o":[7]}"#, REFUSED),
            ("$", "7", "7"),
            ("$.id", "{\"id\":7}\r\n\n{\"id\":9}\n", "7 9"),
            ("$.id", "{\"id\":7}\n{}", "7 Absent"),
            ("$.id", "{}\n{}", ""),
            ("$.o[*].id", "{}\n{\"o\":[{\"id\":7}]}", "Absent 7"),
        ],
    );
}

#[test]
fn a_document_that_is_labelled_as_a_form_must_lack_the_field_as_a_form() {
    let link = r#"{"id":9,"link":"?a=1&id=7&b=2"}"#;
    check(JSON, &[("$.id", link, "9"), ("id", "id=7", UNREAD)]);
    check("Content-Type: text/plain", &[("$.id", link, "9")]);
    check(
        MULTIPART,
        &[
            ("$.id", link, "9"),
            (
                "//id",
                "<a><id>9</id>\n--XX\nContent-Disposition: form-data; name=id\n\n7\n</a>",
                REFUSED,
            ),
        ],
    );
    check(&format!("{FORM}; charset=utf-16"), &[("$.id", link, REFUSED)]);
    for head in [FORM, ""] {
        check(
            head,
            &[
                ("$.id", r#"{"id":9,"link":"?a=1&b=2"}"#, "9"),
                ("$.id", link, REFUSED),
                ("$.o[*].id", r#"{"o":[{"id":9}],"x":"&o[0][id]=7&"}"#, REFUSED),
                ("//id", "<a><id>9</id><!--&id=7&--></a>", REFUSED),
                ("//id", "<id>9</id>", "'9'"),
                ("id", r#"{"id":9}"#, UNREAD),
                ("id", r#" [{"id":"="}]"#, UNREAD),
                ("id", "[7]", UNREAD),
                ("id", "/* c */ {}", UNREAD),
                ("id", "\0{\0}", UNREAD),
                ("id", "<id a='b'>9</id>", UNREAD),
                ("id", link, REFUSED),
            ],
        );
    }
}

#[test]
fn xml_gives_the_text_of_elements_and_attributes() {
    check(
        "",
        &[
            (
                "//Id",
                "<s:E xmlns:s='u'><s:B><m:Id>\n 7 </m:Id></s:B></s:E>",
                "'7'",
            ),
            (
                "/Id",
                "\u{feff}<?xml version='1.0' standalone='no' ?><?xml-stylesheet a?><Id><![CDATA[7]]></Id>\n",
                "'7'",
            ),
            (
                "/Id",
                "<Id>&#55;&#x37;&lt;&gt;&amp;&apos;&quot;<![CDATA[&lt;]]></Id>",
                "'77<>&'\"&lt;'",
            ),
            ("/Id", "<Id>7<!-- c -->9<?pi?>1</Id>", "'791'"),
            ("/Id", "<Id>a\r\nb\rc&#13;d</Id>", "'a\nb\nc\rd'"),
            ("/Id", "<Id>7<Line>9</Line></Id>", "Nested"),
            ("/Id", "<Id value='7'/>", "''"),
            ("/a/Id", "<a><Id>9</Id><id>8</id><Id>7</Id></a>", "'9' '7'"),
            (
                "/a/@id",
                "<a x:id='7' id = \" &#57;\n\" xmlns:id='u'><id/></a>",
                "'7' ' 9 '",
            ),
            ("//@id", "<a id='1'><b/><b id='2'/></a>", "'1' '2'"),
            (
                "//b[2]",
                "<a><b>1</b><c><b>2</b><b>3</b></c><b>4</b></a>",
                "'3' '4'",
            ),
            ("/a/*[2]", "<a x='0'>t<b>1</b><c>2</c></a>", "'2'"),
            ("//a//b", "<a><a><b>1</b></a><b>2</b></a>", "'1' '2'"),
            ("//a//a", "<a><a>1</a></a>", "'1'"),
            (
                "//o/id",
                "<a><o><id>7</id></o><o/><x><o/></x><o><id>9</id></o></a>",
                "'7' Absent '9'",
            ),
            ("/a/o/@id", "<a><o/><o id='7'/></a>", "Absent '7'"),
            ("/a/o/@id", "<a><o/><o/></a>", ""),
            ("//größe", "<a><größe>7</größe></a>", "'7'"),
        ],
    );
}

#[test]
fn xml_must_be_well_formed_and_without_a_doctype() {
    let bodies = "<!DOCTYPE a [<!ENTITY e '7'>]><a>&e;</a>|<!DOCTYPE a><a/>|<a>&nbsp;</a>|<a>&</a>|<a>&#0;</a>|\
        <a>&#1;</a>|<a>&#xD800;</a>|<a>&#+55;</a>|<a>\0</a>|<a/><a/>|<a/>x|x<a/>|<a/>&amp;|<a/><![CDATA[]]>|<a>|</a>|\
        <a></b>|<a|<>|<1/>|<a:/>|<a:b:c/>|<a b/>|<a b=c/>|<a b='<'/>|<a b='&'/>|<a b='1' b='2'/>|<a>]]></a>|\
        <a b='1'c='2'/>|<a><?<b/>?></a>|<?xml version='1.0' x='y'?><a/>|<?xml version='<b/>'?><a/>|\
        <a><!-- -- --></a>|<!-- -->| <?xml version='1.0'?><a/>|<?xml?><a/>|\u{feff}\u{feff}<a/>|{}";
    for body in bodies.split('|') {
        check("", &[("/a", body, UNREAD)]);
    }
}

#[test]
fn names_in_xml_that_is_not_utf_8_differ_by_their_bytes() {
    let latin1 = format!("{FORM}; charset=iso-8859-1");
    for (body, expected) in [
        (&b"<\xe9 \xe8='1' \xe9='2'><id>7</id></\xe9>"[..], "'7'"),
        (b"<a><!--\xe9--><?\xe9?><id><![CDATA[\xe9]]></id></a>", "'é'"),
        (b"\xef\xbb\xbf<a>\xe9<id>7</id></a>", "'7'"),
        (b"<\xe9><id>7</id></\xe8>", UNREAD),
        (b"<\xe9:a><id>7</id></_:a>", UNREAD),
        (b"<a \xe9='1' \xe9='2'><id>7</id></a>", UNREAD),
        (b"<?xml version='1.0' encoding='\xe9'?><id>7</id>", UNREAD),
    ] {
        assert_eq!(
            outcome(&latin1, body, "//id"),
            expected,
            "{}",
            body.escape_ascii()
        );
    }
    assert_eq!(
        outcome(&latin1, b"<a><\xe8>6</\xe8><\xe9>7</\xe9></a>", "//é"),
        "'7'"
    );
}

#[test]
fn one_selector_takes_each_spelling_of_a_value_in_xml_rpc() {
    for (value, expected) in [
        ("<int>7</int>", "'7'"),
        ("\n <i4>7</i4>\n", "'7'"),
        ("<string>7</string>", "'7'"),
        ("7", "'7'"),
        ("9<int>7</int>", "Nested"),
        ("<int>9</int><int>7</int>", "Nested"),
        ("<boolean>1</boolean>", "Nested"),
        ("<array><data><value>7</value></data></array>", "Nested"),
    ] {
        let params = format!("<param><value>{value}</value></param><param><value>9</value></param>");
        let call = format!("<methodCall><params>{params}</params></methodCall>");
        check("", &[("//param[1]/value", &call, expected)]);
    }
    check("", &[("//value", "<a><value><int>7</int></value></a>", "Nested")]);
}

#[test]
fn a_form_and_a_query_give_each_spelling_of_a_field() {
    let rows = [
        ("id", "id=9&id=7", "'9' '7'"),
        ("id", "%69d=%37+%2B%0A&&x=%zz%ff&%=1&y=a;b", "'7 +\n'"),
        (
            "id",
            "id[]=1&id[0]=2&[id]=3&+id=4&id%5B%5D=5&id",
            "'1' '2' '3' '4' '5' ''",
        ),
        ("id", "[id]=7", "'7'"),
        ("id", "id[x]=7", "Nested"),
        ("id", "idx=1&x[id]=2&id.x=3&id_=4&i=5", ""),
        ("id", "id=7%", REFUSED),
        ("id", "id=%ff", REFUSED),
        ("id", "ID=7", REFUSED),
        ("id", "Id[x]=7", REFUSED),
        ("id", "id%00x=7", REFUSED),
        ("id", "id=9&v=1;id=7", REFUSED),
        ("id", "id=9;v=1", REFUSED),
        ("order_id", "order.id=7", REFUSED),
        ("order_id", "order+id=7", REFUSED),
        ("order_id", "order[id=7", REFUSED),
        ("order_id", "order[id]=7", ""),
        ("order.id", "order.id=7&order.name=x", "'7'"),
        ("order.id", "order_id=7", REFUSED),
        (
            "order[id]",
            "order[id]=7&order[name]=x&order[user][id]=9&id=8&order=6",
            "'7'",
        ),
        ("order[id]", "order.id=7", REFUSED),
        (
            "o[][id]",
            "o[0][id]=7&o[1].id=8&o[][id]=9&o[0][user][id]=1",
            "'7' '8' '9'",
        ),
        ("o[][id]", "o[0][id]=7&o[new][id]=8", REFUSED),
        ("o[][id]", "o[a[b][id]=8", REFUSED),
        ("größe", "gr%C3%B6%C3%9Fe=%C3%A9", "'é'"),
    ];
    check(FORM, &rows);
    check("", &rows);
    for (text, query, expected) in rows {
        assert_eq!(shown(selector(text).in_query(query, true)), expected, "{query}");
    }
    assert_eq!(shown(selector("id").in_query("id=a+b&+id=9", false)), "'a+b'");
}

#[test]
fn the_parts_of_a_multipart_form_have_one_reading() {
    for (rest_of_head, expected) in [
        ("name=\"id\"", "'7'"),
        (
            "NAME=id\r\nContent-Transfer-Encoding: 8BIT\r\nContent-Type: text/plain; charset=ISO-8859-1",
            "'7'",
        ),
        ("name=\"id[]\"", "'7'"),
        ("name=\"id\"; filename=\"a\"", "Nested"),
        ("name=\"x\"; filename=\"C:\\a; \\\"é\"; filename*=utf-8''a", ""),
        ("name=\"x\"\r\nContent-Transfer-Encoding: base64", ""),
        (
            "name=\"id\"\r\nContent-Transfer-Encoding: quoted-printable",
            REFUSED,
        ),
        ("name=\"id\"\r\nContent-Type: text/plain; charset=utf-16", REFUSED),
        ("name=\"i\\d\"", REFUSED),
        ("name=\"%69d\"", REFUSED),
        ("name='id'", REFUSED),
        ("name*=utf-8''id", UNREAD),
        ("name=x; name*0=id", UNREAD),
        ("name=x; name=id", UNREAD),
        ("name=x; filename=\"; name=id\"", UNREAD),
        ("name=id x", UNREAD),
        ("name=\"id", UNREAD),
        ("filename=id", UNREAD),
        ("\r\n name=id", UNREAD),
        ("name=x\n\n", UNREAD),
        ("name=x\r\nContent-Disposition: form-data; name=id", UNREAD),
    ] {
        let body = format!("--XX\r\nContent-Disposition: form-data; {rest_of_head}\r\n\r\n7\r\n--XX--\r\n");
        check(MULTIPART, &[("id", &body, expected)]);
    }
}

#[test]
fn the_boundaries_of_a_multipart_form_have_one_reading() {
    let part = "--XX\r\nContent-Disposition: form-data; name=id\r\n\r\n7\r\n";
    let whole = format!("{part}--XX--");
    check(
        MULTIPART,
        &[
            ("id", &format!("preamble\r\n{part}{whole}\r\nepilogue"), "'7' '7'"),
            ("id", &whole.replace('7', "a--XXb\r\n"), "'a--XXb\r\n'"),
            ("id", &whole.replace('7', ""), "''"),
            ("id", "--XX--\r\n", ""),
            ("id", part, UNREAD),
            ("id", "--XX\r\n--XX--", UNREAD),
            ("id", &whole.replace("\r\n", "\n"), UNREAD),
            ("id", &whole.replace("7\r\n", "7\n"), UNREAD),
            ("id", &format!("x{whole}"), UNREAD),
            ("id", &whole.replace("XX\r", "XX \r"), UNREAD),
            ("id", &format!("{whole}\r\n{whole}"), UNREAD),
        ],
    );
    let file = b"--XX\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\n\0\xff\n--\r\n\r\n";
    assert_eq!(
        outcome(MULTIPART, &[file, whole.as_bytes()].concat(), "id"),
        "'7'"
    );
    for (parameters, expected) in [
        ("; charset=utf-8; Boundary=\"XX\"", "'7'"),
        ("", UNREAD),
        ("; boundary=XX; boundary=Y", UNREAD),
        ("; xboundary=Y; boundary=XX", UNREAD),
    ] {
        check(
            &format!("Content-Type: multipart/form-data{parameters}"),
            &[("id", &whole, expected)],
        );
    }
}

#[test]
fn a_charset_matters_only_for_selected_text() {
    for (charset, value, other, expected) in [
        ("utf-8", &b"7"[..], &b"\xff"[..], "'7'"),
        ("UTF8", b"\xff", b"", REFUSED),
        ("\"ISO-8859-1\"", b"\xe9", b"", "'é'"),
        ("iso-8859-1", b"\x80", b"", REFUSED),
        ("iso-8859-1", "é".as_bytes(), b"", REFUSED),
        ("iso-8859-1", b"7", "é".as_bytes(), "'7'"),
        ("windows-1252", b"\x80\x9f", b"", "'€Ÿ'"),
        ("windows-1252", b"\x81", b"", REFUSED),
        ("us-ascii", b"7", b"\xe9", "'7'"),
        ("ISO-8859-15", b"7", b"\xe9", "'7'"),
        ("windows-1251", b"\xe9", b"", REFUSED),
        ("KOI8-R", b"7", b"\xe9", "'7'"),
        ("Shift_JIS", b"7", b"", "'7'"),
        ("Shift_JIS", b"7", b"\x83A", UNREAD),
        ("utf-7", b"7", b"", UNREAD),
        ("IBM037", b"7", b"", UNREAD),
    ] {
        let head = format!("{FORM}; charset={charset}");
        let json = [b"{\"id\":\"", value, b"\",\"x\":\"", other, b"\"}"].concat();
        let xml = [b"<a><id>", value, b"</id>", other, b"</a>"].concat();
        let declaration = format!("<?xml version='1.0' encoding='{}'?>", charset.trim_matches('"'));
        assert_eq!(outcome(&head, &json, "$.id"), expected, "{charset}");
        assert_eq!(outcome(&head, &xml, "//id"), expected, "{charset}");
        assert_eq!(
            outcome("", &[declaration.as_bytes(), &xml].concat(), "//id"),
            expected,
            "{charset}"
        );
        assert_eq!(
            outcome(&head, &[b"id=", value, b"&x=", other].concat(), "id"),
            expected,
            "{charset}"
        );
    }
}

#[test]
fn declarations_that_disagree_leave_only_ascii() {
    check(
        "Content-Type: text/xml; charset=utf-8",
        &[
            (
                "/a",
                "<?xml version='1.0' encoding='utf-16'?><a b='é'>7</a>",
                "'7'",
            ),
            ("/a", "<?xml version='1.0' encoding='latin1'?><a>é</a>", REFUSED),
            ("$", "\u{feff}\"é\"", "'é'"),
        ],
    );
    check(
        "Content-Type: a/b; charset=utf-8; charset=utf-7",
        &[("$", "7", UNREAD)],
    );
    check(&format!("{JSON}\n{FORM}"), &[("$", "7", UNREAD)]);
    check(&format!("{JSON}\n{JSON}"), &[("$", "7", "7")]);
}

#[test]
fn utf_16_needs_a_mark_or_a_label() {
    let labelled = format!("{JSON}; charset=utf-16");
    for unit_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let encode = |text: &str| text.encode_utf16().flat_map(unit_bytes).collect::<Vec<u8>>();
        assert_eq!(outcome("", &encode("\u{feff}{\"id\":\"é😀\"}"), "$.id"), "'é😀'");
        assert_eq!(outcome(&labelled, &encode("{\"id\":7}"), "$.id"), "7");
        assert_eq!(outcome(&labelled, &encode("{\"id\":7}")[..15], "$.id"), UNREAD);
        assert_eq!(outcome(JSON, &encode("{\"id\":7}"), "$.id"), UNREAD);
        let xml = encode("\u{feff}<?xml version='1.0' encoding='UTF-16'?><a>é</a>");
        assert_eq!(outcome("", &xml, "/a"), "'é'");
        assert_eq!(outcome(FORM, &encode("\u{feff}id=7"), "id"), UNREAD);
    }
}

#[test]
fn a_compressed_body_must_be_whole_and_alone() {
    let mut zlib = ZlibEncoder::new(Vec::new(), Compression::fast());
    zlib.write_all(b"[7]").unwrap();
    for (coding, bytes) in [
        ("gzip", gzip(b"[7]")),
        ("X-GZIP", gzip(b"[7]")),
        ("deflate", zlib.finish().unwrap()),
    ] {
        let head = format!("Content-Encoding: {coding}");
        assert_eq!(outcome(&head, &bytes, "$[0]"), "7");
        for broken in [
            &bytes[..bytes.len() - 1],
            &bytes.repeat(2),
            &[&bytes[..], b"x"].concat(),
            b"[7]",
        ] {
            assert_eq!(outcome(&head, broken, "$[0]"), UNREAD, "{coding}");
        }
    }
    check("Content-Encoding: identity", &[("$", "7", "7")]);
    check(
        "Content-Encoding: br",
        &[("$", "7", UNREAD), ("$", "", ""), ("/a", "", ""), ("id", "", "")],
    );
}

#[test]
fn the_size_after_gzip_is_bounded() {
    let bytes = gzip(&[b'7'; 1000]);
    let fields = fields("Content-Encoding: gzip");
    assert_eq!(
        LazyBody::new(&bytes, &fields, 1000).read_as(BodyFormat::Json),
        Ok(())
    );
    assert!(
        LazyBody::new(&bytes, &fields, 999)
            .read_as(BodyFormat::Json)
            .unwrap_err()
            .is_too_large()
    );
    assert!(
        !LazyBody::new(&bytes, &fields, 1000)
            .read_as(BodyFormat::Xml)
            .unwrap_err()
            .is_too_large()
    );
}

#[test]
fn depth_and_the_number_of_values_are_bounded() {
    for (depth, expected) in [(DEPTH_MAX, "Nested"), (DEPTH_MAX + 1, UNREAD), (100_000, UNREAD)] {
        check(
            "",
            &[
                ("$", &("[".repeat(depth) + &"]".repeat(depth)), expected),
                ("/a", &("<a>".repeat(depth) + &"</a>".repeat(depth)), expected),
            ],
        );
    }
    for count in [VALUES_MAX, VALUES_MAX + 1] {
        for (text, body) in [
            ("$", "7\n".repeat(count)),
            ("//a//b", format!("<a><a>{}</a></a>", "<b/>".repeat(count))),
            ("id", "id=7&".repeat(count)),
        ] {
            assert_eq!(
                outcome("", body.as_bytes(), text) == REFUSED,
                count > VALUES_MAX,
                "{text}"
            );
        }
    }
}

#[test]
fn an_error_names_its_place_and_quotes_little() {
    let error = |body: &str, format| {
        LazyBody::new(body.as_bytes(), &[], 0)
            .read_as(format)
            .unwrap_err()
            .to_string()
    };
    assert_eq!(
        error("{\n \"id\": x}", BodyFormat::Json),
        "the body is not JSON: a value is expected, at line 2, column 8"
    );
    assert!(error("<a>\n</b>", BodyFormat::Xml).ends_with("at line 2, column 1"));
    let long = error(&format!("<a>&\n{};</a>", "x".repeat(9999)), BodyFormat::Xml);
    assert!(long.len() < 150 && !long.contains('\n'), "{long}");
    let twice = LazyBody::new(br#"{"id":1,"id":2}"#, &[], 0)
        .select(&selector("$.id"))
        .unwrap_err();
    assert_eq!(twice.to_string(), "an object has this key twice: \"id\"");
}

#[test]
fn an_invalid_selector_says_how_to_write_it() {
    for (format, text, hint) in [
        (BodyFormat::Json, "id", "begins with $"),
        (BodyFormat::Json, "$id", "a step is"),
        (BodyFormat::Json, "$é", "a step is"),
        (BodyFormat::Json, "$..id", "whole path"),
        (BodyFormat::Json, "$.", "must follow"),
        (BodyFormat::Json, "$.*", "no .*"),
        (BodyFormat::Json, "$.a.0", "[0]"),
        (BodyFormat::Json, "$.a b", "quotes"),
        (BodyFormat::Json, "$[?(@.a)]", "filters"),
        (BodyFormat::Json, "$[0:2]", "slices"),
        (BodyFormat::Json, "$[-1]", "from 0"),
        (BodyFormat::Json, "$['a','b']", "one name"),
        (BodyFormat::Json, "$['a", "closing quote"),
        (BodyFormat::Xml, "Id", "begins with /"),
        (BodyFormat::Xml, "/", "must follow"),
        (BodyFormat::Xml, "///a", "must follow"),
        (BodyFormat::Xml, "//s:Body", "prefix"),
        (BodyFormat::Xml, "//a/text()", "leave out /text()"),
        (BodyFormat::Xml, "//a[@b='c']", "filters"),
        (BodyFormat::Xml, "//a[0]", "from 1"),
        (BodyFormat::Xml, "//a/..", "axes"),
        (BodyFormat::Xml, "//@a/b", "last step"),
        (BodyFormat::Form, "", "no name"),
        (BodyFormat::Form, "$.id", "no paths"),
        (BodyFormat::Form, "a[b", "pair"),
        (BodyFormat::Form, "o[0][id]", "no numbers"),
    ] {
        let error = BodySelector::parse(format, text).unwrap_err().to_string();
        assert!(error.contains(hint), "{text}: {error}");
    }
}

#[test]
fn selectors_are_compared_by_their_steps() {
    let hash = |text| {
        let mut hasher = DefaultHasher::new();
        selector(text).hash(&mut hasher);
        hasher.finish()
    };
    assert_eq!(selector("$['id']"), selector("$.id"));
    assert_eq!(selector("id[]"), selector("id"));
    assert_eq!(
        BTreeSet::from(["$['id']", "$.id", "/id", "id"].map(hash)).len(),
        3
    );
    assert!(selector("$.o[*].id").pairs_by_position(&selector("$['o'][*].a.b")));
    assert!(selector("$.a").pairs_by_position(&selector("$.b")));
    for other in ["$.p[*].id", "$.o[*].a[*]", "$.id", "id"] {
        assert!(
            !selector("$.o[*].id").pairs_by_position(&selector(other)),
            "{other}"
        );
    }
}

/// This compiles only while [`LazyBody`] is covariant.
fn _shorten<'short>(body: &'short LazyBody<'static>) -> &'short LazyBody<'short> {
    body
}

/// Each row has a selector, a body, and the expected [`outcome`].
#[track_caller]
fn check(head: &str, rows: &[(&str, &str, &str)]) {
    for (text, body, expected) in rows {
        assert_eq!(
            outcome(head, body.as_bytes(), text),
            *expected,
            "{text} in {body:.200} with {head}"
        );
    }
}

/// The selected values, [`UNREAD`] or [`REFUSED`].
fn outcome(head: &str, bytes: &[u8], text: &str) -> String {
    let fields = fields(head);
    let body = LazyBody::new(bytes, &fields, 1 << 20);
    let selector = selector(text);
    match (body.read_as(selector.format()), body.select(&selector)) {
        (Err(_), Ok(values)) => {
            assert_eq!(values, []);
            UNREAD.to_owned()
        }
        (_, selected) => shown(selected),
    }
}

fn shown(selected: Result<Vec<BodyValue<'_>>, UnreadableBodyError>) -> String {
    let show = |value: &BodyValue<'_>| match value {
        BodyValue::Text(text) => format!("'{text}'"),
        BodyValue::Number(number) => number.to_string(),
        other => format!("{other:?}"),
    };
    selected.map_or(REFUSED.to_owned(), |values| {
        values.iter().map(show).collect::<Vec<_>>().join(" ")
    })
}

fn selector(text: &str) -> BodySelector {
    let format = match text.as_bytes()[0] {
        b'$' => BodyFormat::Json,
        b'/' => BodyFormat::Xml,
        _ => BodyFormat::Form,
    };
    BodySelector::parse(format, text).unwrap()
}

fn fields(head: &str) -> Vec<Header<'_>> {
    let pairs = head.lines().map(|line| line.split_once(": ").unwrap());
    pairs
        .map(|(name, value)| Header {
            name,
            value: value.as_bytes(),
        })
        .collect()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}
