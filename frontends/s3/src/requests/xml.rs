//! Corrects the XML that `s3s` reads and writes. It would skip CDATA and unknown elements, refuse the
//! references to most emoji, and write control characters as they are.

use std::fmt::Write as _;

use quick_xml::{
    Reader,
    escape::{escape, resolve_xml_entity},
    events::Event,
};

use crate::error::{Code, Error, Result, reply};

fn malformed(problem: impl std::fmt::Display) -> Error {
    reply(Code::MalformedXML, format!("The XML of the request cannot be used: {problem}."))
}

/// Rewrites a request's body with only elements and text. `elements` has the allowed names, between
/// spaces.
pub(crate) fn simplify(body: &[u8], elements: &str) -> Result<String> {
    let mut reader =
        Reader::from_str(str::from_utf8(body).map_err(|_| malformed("it is not UTF-8"))?);
    reader.config_mut().expand_empty_elements = true;
    let known = |name: &str| {
        let found = elements.split_whitespace().find(|it| *it == name);
        found.ok_or_else(|| match name {
            "Tags" => reply(Code::NotImplemented, "The gateway does not support tags."),
            _ => {
                malformed(format_args!("the element {} is unknown", name.as_bytes().escape_ascii()))
            }
        })
    };
    let mut output = String::new();
    loop {
        let piece = match reader.read_event().map_err(malformed)? {
            Event::Start(start) => format!("<{}>", known(start.name().as_ref())?),
            Event::End(end) => format!("</{}>", known(end.name().as_ref())?),
            Event::Text(text) => escape(text.into_inner()).into_owned(),
            Event::CData(text) => escape(text.into_inner()).into_owned(),
            Event::GeneralRef(reference) => {
                match reference.resolve_char_ref().map_err(malformed)? {
                    Some(character) => escape(character.to_string()).into_owned(),
                    None => {
                        let text = resolve_xml_entity(&reference);
                        escape(text.ok_or_else(|| malformed("it has an unknown entity"))?)
                            .into_owned()
                    }
                }
            }
            Event::Decl(declaration) => {
                match declaration.encoding().transpose().map_err(malformed)? {
                    Some(name) if !name.eq_ignore_ascii_case("utf-8") && !body.is_ascii() => {
                        return Err(malformed("it is not UTF-8"));
                    }
                    _ => continue,
                }
            }
            Event::Comment(_) => continue,
            Event::Eof => return Ok(output),
            Event::Empty(_) | Event::PI(_) | Event::DocType(_) => {
                return Err(malformed("it has a document type or a processing instruction"));
            }
        };
        output.push_str(&piece);
    }
}

/// Writes the control characters of a reply as references. A parser would read a carriage return as a
/// line feed. Returns `None` if there are none.
pub(super) fn escape_controls(body: &[u8]) -> Option<String> {
    let needs_escape = |byte: u8| byte < b' ' && byte != b'\n' && byte != b'\t';
    body.iter().copied().find(|byte| needs_escape(*byte))?;
    let mut output = String::new();
    for character in str::from_utf8(body).ok()?.chars() {
        match u8::try_from(character) {
            Ok(byte) if needs_escape(byte) => write!(output, "&#{byte};").ok()?,
            _ => output.push(character),
        }
    }
    Some(output)
}
