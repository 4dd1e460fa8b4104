//go:build linux

package e2e

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// serveMilter implements the minimum of milter protocol version 2 that Sendmail accepts. If a recipient or a message
// contains a key of verdicts, the milter responds with the corresponding SMTP reply, or discards the message if that
// reply is empty.
func serveMilter(conn net.Conn, verdicts map[string]string) {
	defer conn.Close()
	in := bufio.NewReader(conn)

	var body []byte
	for {
		packet, ok := readMilterPacket(in)
		if !ok {
			return
		}

		reply := "c" // continue
		switch command, data := packet[0], packet[1:]; command {
		case 'O': // option negotiation: version 2, no modifications, all protocol steps
			reply = "O" + string([]byte{0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0})
		case 'D': // macro definitions need no reply
			continue
		case 'A': // abort the current message
			body = nil
			continue
		case 'Q': // quit
			return
		case 'R': // recipient
			reply = milterVerdict(data, verdicts)
		case 'B': // part of the body
			body = append(body, data...)
		case 'E': // end of the body
			reply = milterVerdict(append(body, data...), verdicts)
			body = nil
		}

		length := binary.BigEndian.AppendUint32(nil, uint32(len(reply)))
		if _, err := conn.Write(append(length, reply...)); err != nil {
			return
		}
	}
}

// readMilterPacket reads a packet that follows its length. It is never empty.
func readMilterPacket(in io.Reader) (packet []byte, ok bool) {
	var length uint32
	if err := binary.Read(in, binary.BigEndian, &length); err != nil || length == 0 || length > 1<<20 {
		return nil, false
	}
	packet = make([]byte, length)
	_, err := io.ReadFull(in, packet)
	return packet, err == nil
}

// milterVerdict returns the milter's response to a recipient or a message.
func milterVerdict(data []byte, verdicts map[string]string) string {
	for word, reply := range verdicts {
		if !bytes.Contains(data, []byte(word)) {
			continue
		}
		if reply == "" {
			return "d" // accept and discard
		}
		return "y" + reply + "\x00"
	}
	return "c"
}

// TestSendmailMilterRejectionsCountAgainstSource checks that a milter's rejection of a recipient or a message counts
// against the source, although Sendmail has already logged the message by then.
func TestSendmailMilterRejectionsCountAgainstSource(t *testing.T) {
	d := daemon{
		name:    "sendmail",
		kind:    lab.KindSendmail,
		logPath: syslogLog,
		options: lab.Options{
			Syslog: "iso",
			Extra:  "INPUT_MAIL_FILTER(`lab', `S=inet:8893@127.0.0.1, F=T, T=C:10s;S:10s;R:10s;E:10s')dnl\n",
		},
	}
	r := d.newRig(t)
	r.serveTCP("127.0.0.1:8893", func(tt net.Conn) {
		serveMilter(tt, map[string]string{
			"buy-this":     "550 5.7.1 Blocked by SpamAssassin",
			"later-please": "451 4.7.1 Greylisting in action",
			"user1@":       "550 5.1.1 <user1@example.org>... User unknown",
			"virus":        "",
		})
	})

	src := lab.Sources(lab.Attack4, 5)
	send := func(i int, lines ...string) string {
		t.Helper()
		lines = slices.Concat([]string{"EHLO x", "MAIL FROM:<a@example.net>"}, lines, []string{"QUIT"})
		replies := r.sendCommands(src[i], mxAddr, lab.Talk{}, lines...)
		if len(replies) != len(lines) && len(replies) != len(lines)+1 {
			t.Fatalf("replies to %q are %q, want one to each", lines, replies)
		}
		return replies[len(replies)-2]
	}
	message := func(i int, text string) string {
		t.Helper()
		return send(i, "RCPT TO:<user2@example.org>", "DATA", "Subject: x\r\n\r\n"+text+"\r\n.")
	}

	// This source sends only spam. Sendmail's lines that look like deliveries must not outweigh the rejections.
	for range 12 {
		if got := message(4, "buy-this now"); !strings.HasPrefix(got, "550 5.7.1") {
			t.Errorf("the client got %q, want 550 5.7.1", got)
		}
	}

	// Each of the other sources meets another verdict.
	for _, tt := range []struct{ got, want string }{
		{message(0, "buy-this now"), "550 5.7.1"},
		{message(0, "hello"), "250 "},
		{message(1, "later-please"), "451 4.7.1"},
		{message(3, "a virus"), "250 "},
		{send(2, "RCPT TO:<user1@example.org>"), "550 5.1.1"},
	} {
		if !strings.HasPrefix(tt.got, tt.want) {
			t.Errorf("the client got %q, want %s", tt.got, tt.want)
		}
	}
	r.eventually("the last message is logged", func() bool {
		b, err := os.ReadFile(r.mta.LogPath())
		return err == nil && bytes.Contains(b, []byte(", nrcpts=0, "))
	})

	// The log yields an event for each verdict.
	got := replayEventCounts(t, r.mta.LogPath())
	for i, want := range []map[string]int{
		{"delivered": 2, "spam_reject": 1}, // the delivery is logged first, and the rejection cancels its credit
		{"delivered": 1, "greylisted": 1},
		{"unknown_recipient": 1},
		{"delivered": 1, "other": 1},
		{"delivered": 12, "spam_reject": 12},
	} {
		if !maps.Equal(got[src[i]], want) {
			t.Errorf("the events of %s are %v, want %v", src[i], got[src[i]], want)
		}
	}

	// Only the spammer is blocked.
	agent := filepath.Join(binDir, "mxshield-agent")
	out, err := exec.CommandContext(t.Context(), agent, "replay", "-o", "json", r.mta.LogPath()).Output()
	if err != nil {
		t.Fatalf("replay: %v\n%s", err, out)
	}
	if n := bytes.Count(out, []byte(`"prefix"`)); n != 1 {
		t.Errorf("replay made %d blocks, want 1:\n%s", n, out)
	}
	expectContains(t, "replay", string(out), fmt.Sprintf(`"prefix":"%s/32","cause":"protocol_abuse"`, src[4]))
}
