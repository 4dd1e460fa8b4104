package format

import "bytes"

// Some programs write ANSI color codes into their logs, and lines that were copied from a web page may have no-break
// spaces. This file removes both, so that patterns need not mention them.

// HasColor reports whether line may contain a color code.
func HasColor(line []byte) bool { return bytes.IndexByte(line, '\x1b') >= 0 }

// AppendWithoutColor appends line to dst without its ANSI color codes, which have the form ESC [ digits and semicolons
// m, and without the ESC [ K that grep adds to them. To remove the codes in place, pass line[:0] as dst.
//
// A line that is long enough to have been truncated is padded with spaces to its original length. Otherwise a client
// could send color codes to make a truncated line, which ends in its own text, look complete.
func AppendWithoutColor(dst, line []byte) []byte {
	paddedLen := len(dst) + len(line)
	mayBeTruncated := len(line) > maxUntruncatedLen

	for len(line) > 0 {
		if n := colorCodeLen(line); n > 0 {
			line = line[n:]
			continue
		}

		plain := line
		if next := bytes.IndexByte(line[1:], '\x1b'); next >= 0 {
			plain = line[:1+next]
		}
		dst = append(dst, plain...)
		line = line[len(plain):]
	}

	for mayBeTruncated && len(dst) < paddedLen {
		dst = append(dst, ' ')
	}
	return dst
}

// colorCodeLen returns the length of the color code at the start of b, or 0 if there is none.
func colorCodeLen(b []byte) int {
	parameters, isEscape := bytes.CutPrefix(b, []byte("\x1b["))
	if !isEscape {
		return 0
	}

	n := colorParameterBytes.leading(parameters)
	isErase := bytes.HasPrefix(parameters, []byte("K"))
	if !isErase && !bytes.HasPrefix(parameters[n:], []byte("m")) {
		return 0
	}
	return len("\x1b[") + n + len("m")
}

// colorCodeStarts are the forms that the ESC byte of a color code takes in a log: unchanged, and as rsyslog, sysklogd
// and package record replace it.
var colorCodeStarts = []string{"\x1b", "#033", "^[", "?"}

// findColorCode returns the position of the first color code in b, in any of its forms. It returns -1, -1 if there is
// none.
func findColorCode(b []byte) (start, end int) {
	for at := 0; ; {
		// Look for "[", parameters and "m", and then check what precedes them.
		i := bytes.IndexByte(b[at:], '[')
		if i < 0 {
			return -1, -1
		}

		before := b[:at+i]
		at += i + 1
		at += colorParameterBytes.leading(b[at:])
		if at == len(b) || b[at] != 'm' {
			continue
		}

		for _, escape := range colorCodeStarts {
			if bytes.HasSuffix(before, []byte(escape)) {
				return len(before) - len(escape), at + 1
			}
		}
	}
}

var colorParameterBytes = newByteSet(digits + ";")

// appendPlain appends b to dst without the color codes that findColorCode finds.
func appendPlain(dst, b []byte) []byte {
	for {
		start, end := findColorCode(b)
		if start < 0 {
			return append(dst, b...)
		}
		dst = append(dst, b[:start]...)
		b = b[end:]
	}
}

var noBreakSpace = []byte("\u00a0")

// AppendWithSpaces appends b to dst with each no-break space replaced by space. To replace them in place, pass b[:0] as
// dst.
func AppendWithSpaces(dst, b []byte, space byte) []byte {
	for {
		before, after, found := bytes.Cut(b, noBreakSpace)
		dst = append(dst, before...)
		if !found {
			return dst
		}

		dst = append(dst, space)
		b = after
	}
}
