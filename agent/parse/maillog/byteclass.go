package maillog

// This file classifies ASCII characters, and scans runs of them.

// caseBit is the bit that distinguishes a lower-case ASCII letter from its capital.
const caseBit = 0x20

func isDigit(c byte) bool { return '0' <= c && c <= '9' }
func isUpper(c byte) bool { return 'A' <= c && c <= 'Z' }
func isAlpha(c byte) bool { return isUpper(c &^ caseBit) }
func isAlnum(c byte) bool { return isDigit(c) || isAlpha(c) }
func isHex(c byte) bool   { return isDigit(c) || isAlpha(c) && toLower(c) <= 'f' }

// isNameByte reports whether c can occur in the name of a SASL mechanism or a password database.
func isNameByte(c byte) bool { return isAlnum(c) || c == '-' || c == '_' }

// isHostByte reports whether c can occur in a host name.
func isHostByte(c byte) bool { return isNameByte(c) || c == '.' }

// isAddrByte reports whether c can occur in an IP address.
func isAddrByte(c byte) bool { return isHex(c) || c == '.' || c == ':' }

func toLower(c byte) byte {
	if isUpper(c) {
		return c | caseBit
	}
	return c
}

// countLeading returns the number of leading bytes of b that are in a class, up to limit.
func countLeading(b []byte, inClass func(byte) bool, limit int) int {
	b = truncate(b, limit)
	for i, c := range b {
		if !inClass(c) {
			return i
		}
	}
	return len(b)
}

// cutLeading splits b after the bytes that countLeading counts.
func cutLeading(b []byte, inClass func(byte) bool, limit int) (run, rest []byte) {
	n := countLeading(b, inClass, limit)
	return b[:n], b[n:]
}

// skipLeading returns b without the bytes that countLeading counts.
func skipLeading(b []byte, inClass func(byte) bool, limit int) []byte {
	return b[countLeading(b, inClass, limit):]
}

// trimTrailing returns b without its trailing bytes that are in a class.
func trimTrailing(b []byte, inClass func(byte) bool) []byte {
	for len(b) > 0 && inClass(b[len(b)-1]) {
		b = b[:len(b)-1]
	}
	return b
}

// consistsOf reports whether all bytes of b are in a class. It is true if b is empty.
func consistsOf(b []byte, inClass func(byte) bool) bool {
	return countLeading(b, inClass, len(b)) == len(b)
}

// parseDigits parses a leading decimal number of up to limit digits. It returns 0 if there is none.
func parseDigits(b []byte, limit int) (n int, rest []byte) {
	digits, rest := cutLeading(b, isDigit, limit)
	for _, digit := range digits {
		n = 10*n + int(digit-'0')
	}
	return n, rest
}

// parseCount parses a leading count of lines, commands or recipients.
func parseCount(b []byte) (n int, rest []byte) { return parseDigits(b, 7) }

// matchesLayout reports whether the start of b matches layout, in which '0' matches a digit, 'a' matches a letter or
// digit, '?' matches any byte, and any other byte matches itself.
func matchesLayout(b []byte, layout string) bool {
	if len(b) < len(layout) {
		return false
	}

	for i, want := range []byte(layout) {
		switch {
		case want == b[i], want == '?':
		case want == '0' && isDigit(b[i]):
		case want == 'a' && isAlnum(b[i]):
		default:
			return false
		}
	}
	return true
}
