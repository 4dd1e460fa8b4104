package format

import "bytes"

// HasColor reports whether line may contain a color code.
func HasColor(line []byte) bool { return bytes.IndexByte(line, '\x1b') >= 0 }

// AppendWithoutColor appends line to dst without its ANSI color codes, which have the form ESC [ digits and semicolons
// m. To remove the codes in place, pass line[:0] as dst.
//
// A line that is long enough to have been truncated is padded with spaces to its original length. Otherwise a client
// could send color codes to make a truncated line, which ends in its own text, look complete.
func AppendWithoutColor(dst, line []byte) []byte {
	end, long := len(dst)+len(line), len(line) > maxUntruncatedLen
	for len(line) > 0 {
		n := colorCodeLen(line)
		if n == 0 {
			if n = 1 + bytes.IndexByte(line[1:], '\x1b'); n == 0 {
				n = len(line)
			}
			dst = append(dst, line[:n]...)
		}
		line = line[n:]
	}
	for long && len(dst) < end {
		dst = append(dst, ' ')
	}
	return dst
}

// colorCodeLen returns the length of the color code at the start of b, or 0 if there is none.
func colorCodeLen(b []byte) int {
	if !bytes.HasPrefix(b, []byte("\x1b[")) {
		return 0
	}
	rest := bytes.TrimLeft(b[2:], digits+";")
	if len(rest) == 0 || rest[0] != 'm' {
		return 0
	}
	return len(b) - len(rest) + 1
}
