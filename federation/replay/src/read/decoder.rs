//! Decodes a text file of any size to UTF-8, with `\n` at the end of each line.

use std::io::{self, BufRead, Read};

use specs::text::{Encoding, encoding};

/// Reads UTF-8, and UTF-16 that is marked or can be detected. Drops the byte-order mark.
pub(super) struct Decoder<R> {
    from: R,
    encoding: Encoding,
    /// The decoded bytes, and how many of them were consumed.
    ready: Vec<u8>,
    taken: usize,
    /// The last character was `\r`, so a following `\n` belongs to the same line end.
    was_return: bool,
}

impl<R: BufRead> Decoder<R> {
    pub(super) fn new(mut from: R) -> io::Result<Self> {
        let (encoding, mark) = encoding(from.fill_buf()?);
        from.consume(mark);
        Ok(Self { from, encoding, ready: Vec::new(), taken: 0, was_return: false })
    }

    /// Decodes the next chunk. Returns false at the end of the file.
    fn refill(&mut self) -> io::Result<bool> {
        self.ready.clear();
        self.taken = 0;
        let mut more = Vec::new();
        let read = self.from.by_ref().take(1 << 16).read_to_end(&mut more)?;
        let unit = match self.encoding {
            Encoding::Utf8 => None,
            Encoding::Utf16Le => Some(u16::from_le_bytes as fn([u8; 2]) -> u16),
            Encoding::Utf16Be => Some(u16::from_be_bytes as fn([u8; 2]) -> u16),
        };
        if let Some(unit) = unit {
            // A surrogate pair must not be split between chunks.
            let last = more.as_chunks::<2>().0.last().map(|pair| unit(*pair));
            if read == 1 << 16 && last.is_some_and(|last| (0xd800..0xdc00).contains(&last)) {
                self.from.by_ref().take(2).read_to_end(&mut more)?;
            }
            let units = more.as_chunks::<2>().0.iter().map(|pair| unit(*pair));
            let text = char::decode_utf16(units);
            let text = text.map(|read| read.unwrap_or(char::REPLACEMENT_CHARACTER));
            more = text.collect::<String>().into_bytes();
        }
        for byte in more {
            match byte {
                b'\n' if self.was_return => {}
                b'\r' => self.ready.push(b'\n'),
                other => self.ready.push(other),
            }
            self.was_return = byte == b'\r';
        }
        Ok(read > 0)
    }
}

impl<R: BufRead> Read for Decoder<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        // A chunk may contain nothing but the second half of a line end.
        while self.taken == self.ready.len() && self.refill()? {}
        let rest = &self.ready[self.taken..];
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        self.taken += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    fn read(bytes: &[u8]) -> String {
        let mut text = String::new();
        Decoder::new(BufReader::new(bytes)).unwrap().read_to_string(&mut text).unwrap();
        text
    }

    #[test]
    fn all_encodings_and_line_ends_decode_to_the_same_text() {
        let text: String = (0..30_000).map(|nth| format!("{nth},Zoë 🚀\n")).collect();
        assert!(read(text.as_bytes()) == text);
        for ends in ["\n", "\r\n", "\r"] {
            let saved = format!("\u{feff}{}", text.replace('\n', ends));
            assert!(read(saved.as_bytes()) == text, "{ends:?}");
            for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                let wide: Vec<u8> = saved.encode_utf16().flat_map(to_bytes).collect();
                assert!(read(&wide) == text, "{ends:?}");
            }
        }
    }
}
