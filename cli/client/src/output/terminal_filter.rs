//! Prevents a task's log from controlling the reader's terminal, for example by setting the clipboard or
//! rewriting earlier lines.

const ESCAPE: u8 = 0x1b;
/// The first byte in UTF-8 of the control characters U+0080 to U+009F.
const C1_LEAD: u8 = 0xc2;
/// The maximum length of an escape sequence in bytes, which is enough for three RGB colours.
const MAX_SEQUENCE: usize = 80;
const REPLACEMENT: &[u8] = "\u{fffd}".as_bytes();

/// Lets through text, colours and codes that redraw the current line (SGR and EL in ECMA-48), and replaces
/// all other control characters.
#[derive(Default)]
pub(crate) struct TerminalFilter {
    /// The start of a sequence or character that is still too incomplete to classify.
    held: Vec<u8>,
}

impl TerminalFilter {
    /// Filters the next bytes of a stream, and returns what is safe to show.
    pub(crate) fn pass(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut shown = Vec::with_capacity(bytes.len());
        bytes.iter().for_each(|byte| self.push(*byte, &mut shown));
        shown
    }

    fn push(&mut self, byte: u8, shown: &mut Vec<u8>) {
        match (self.held.as_slice(), byte) {
            ([], ESCAPE | C1_LEAD) | ([ESCAPE], b'[') => self.held.push(byte),
            ([], b'\n' | b'\r' | b'\t' | b'\x08' | b' '..) => shown.push(byte),
            ([ESCAPE, b'[', ..], b'0'..=b';') if self.held.len() < MAX_SEQUENCE => self.held.push(byte),
            ([ESCAPE, b'[', ..], b'm' | b'K') | ([C1_LEAD], 0xa0..=0xbf) => {
                shown.append(&mut self.held);
                shown.push(byte);
            }
            ([], _) | ([C1_LEAD], 0x80..=0x9f) => {
                self.held.clear();
                shown.extend(REPLACEMENT);
            }
            _ => {
                shown.extend(REPLACEMENT);
                shown.extend(self.held.drain(..).skip(1));
                self.push(byte, shown);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_and_colours_pass_wherever_the_stream_is_cut() {
        let harmless = "\x1b[1;38:5:9mred\x1b[m\t20 °C, 5 €\r\x1b[2Kdone\n";
        let long = format!("\x1b[{}", "1".repeat(MAX_SEQUENCE));
        for (written, expected) in [
            (harmless, harmless),
            ("\x1b]52;c;cm0K\x07next\n", "?]52;c;cm0K?next\n"),
            ("\x1b[2A\x1b[6n\x1b[>4;2m\x1bc", "?[2A?[6n?[>4;2m?c"),
            ("\u{9b}2J\x1b\x1b[0m\x1b[\n", "?2J?\x1b[0m?[\n"),
            (long.as_str(), long.replace('\x1b', "?").as_str()),
        ] {
            for size in 1..=written.len() {
                let mut filter = TerminalFilter::default();
                let shown: Vec<u8> =
                    written.as_bytes().chunks(size).flat_map(|part| filter.pass(part)).collect();
                assert_eq!(
                    shown,
                    expected.replace('?', "\u{fffd}").as_bytes(),
                    "{written:?} in parts of {size}"
                );
            }
        }
    }
}
