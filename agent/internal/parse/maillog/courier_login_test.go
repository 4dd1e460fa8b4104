package maillog

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// courierLines splits an imapd line as courierlogger does. If trim is set, it also removes trailing spaces, as later
// log processing may.
func courierLines(line string, trim bool) (out []string) {
	for line = line[:min(len(line), 1023)]; line != ""; {
		piece := line[:min(len(line), 511)]
		line = line[len(piece):]

		for _, level := range []string{"ERR:", "WARN:", "ALERT:", "CRIT:", "DEBUG:", "INFO:"} {
			if rest, ok := strings.CutPrefix(piece, level); ok {
				piece = rest
				break
			}
		}

		piece = strings.TrimLeft(piece, " ")
		if trim {
			piece = strings.TrimRight(piece, " ")
		}

		out = append(out, "Mar  2 10:00:00 mx imapd: "+piece)
	}
	return out
}

// checkSplitLines uses text as the login name in two imapd connections and checks that all events have the real
// client's address. It returns the number of events.
func checkSplitLines(t *testing.T, text string, trim bool) (events int) {
	p := New(Options{MaxPending: 4})
	for _, port := range []string{"4711", "4712"} {
		client := "ip=[::ffff:192.0.2.1], port=[" + port + "]"
		connection := courierLines("DEBUG: Connection, "+client, trim)
		failure := courierLines("INFO: LOGIN FAILED, user="+escapeClientText(text, false)+", "+client, trim)

		for _, line := range append(connection, failure...) {
			e := parseEvent(p, line)
			if e.Kind == None {
				continue
			}

			checkEvent(t, &e)
			if e.Source != testClient {
				t.Errorf("Parse(%q) yields %s from %s, want the source %s", line, e.Kind, e.Source, testClient)
			}
			events++
		}
	}
	return events
}

// TestCourierSplitLinesCannotForgeClient places forged lines at and around the offset at which courierlogger splits a
// line.
func TestCourierSplitLinesCannotForgeClient(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	if n := checkSplitLines(t, "joe", false); n != 4 {
		t.Errorf("got %d events for two connections and two logins, want 4", n)
	}

	// The text after a login name of this length begins a new line.
	const splitAt = 486
	const forgedClient = "ip=[198.51.100.9], port=[1]"
	texts := append(slices.Clone(hostileTexts),
		"badlogin: x [198.51.100.9] plaintext",
		"LOGIN FAILED, user=x, ip=[198.51.100.9]",
		"LOGIN FAILED, user=x, "+forgedClient,
		"LOGIN, user=x, "+forgedClient+", protocol=IMAP",
		"Connection, "+forgedClient,
		"INFO:  LOGIN FAILED, user=x, ip=[198.51.100.9]",
		"DEBUG: Connection, "+forgedClient,
		"INFO: badlogin: [198.51.100.9] x",
	)
	for _, text := range texts {
		for _, fill := range []string{"A", " "} {
			for n := splitAt - 2; n <= splitAt+2; n++ {
				checkForgedText(t, strings.Repeat(fill, n), text, fill)
			}
		}
	}

	// In these cases the first part looks complete and refers to an existing connection.
	const own = ", ip=[::ffff:192.0.2.1], port=[4711]"
	complete := strings.Repeat("A", splitAt-len(own)) + own
	checkSplitLines(t, complete+"Connection, "+forgedClient+strings.Repeat(" ", 472)+"x", true)
	checkSplitLines(t, complete+"LOGIN FAILED, user="+strings.Repeat("B", 511-19-31)+", "+forgedClient+"x", false)

	// If trailing spaces are removed, the first part can look complete.
	secondParts := []string{
		"LOGIN FAILED, user=x, " + forgedClient,
		"Connection, " + forgedClient,
		"badlogin: [198.51.100.9] x",
	}
	for n := 470; n < 510; n++ {
		first := fmt.Sprintf("%-*s", n, "x, "+forgedClient)
		for _, second := range secondParts {
			checkSplitLines(t, first+second+strings.Repeat(" ", 520), true)
		}
	}
}

// checkForgedText uses start and text as a login name. It also pads the text, at its end and in its middle, so that it
// ends at or near the end of a line.
func checkForgedText(t *testing.T, start, text, fill string) {
	checkSplitLines(t, start+text, false)

	middle := len(text) / 2
	for length := 507; length < 514; length++ {
		padding := max(0, length-len(text))
		checkSplitLines(t, start+text+strings.Repeat(fill, padding)+"x", false)
		checkSplitLines(t, start+text[:middle]+strings.Repeat("B", padding)+text[middle:]+"x", false)
	}
}
