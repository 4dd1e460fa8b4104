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
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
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

// lastReplyTo starts a message from source, sends the commands, and returns the reply to the last of them.
func (r *rig) lastReplyTo(source netip.Addr, commands ...string) string {
	r.t.Helper()
	lines := slices.Concat([]string{"EHLO x", "MAIL FROM:<a@example.net>"}, commands, []string{"QUIT"})
	replies := r.sendCommands(source, mxAddr, longTimeouts, lines...)
	if len(replies) != len(lines) && len(replies) != len(lines)+1 {
		r.t.Fatalf("replies to %q are %q, want one to each", lines, replies)
	}
	return replies[len(replies)-2] // the last reply is to QUIT
}

// replyToMessage sends a message with the given body to a valid recipient, and returns the reply to its end.
func (r *rig) replyToMessage(source netip.Addr, body string) string {
	r.t.Helper()
	return r.lastReplyTo(source, "RCPT TO:<user2@example.org>", "DATA", "Subject: x\r\n\r\n"+body+"\r\n.")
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
	r.serveTCP("127.0.0.1:8893", func(conn net.Conn) {
		serveMilter(conn, map[string]string{
			"buy-this":     "550 5.7.1 Blocked by SpamAssassin",
			"later-please": "451 4.7.1 Greylisting in action",
			"user1@":       "550 5.1.1 <user1@example.org>... User unknown",
			"virus":        "", // discard
		})
	})

	src := lab.Sources(lab.Attack4, 5)
	mixed := src[0]
	greylisted := src[1]
	misaddressed := src[2]
	infected := src[3]
	spammer := src[4]

	// This source sends only spam. Sendmail's lines that look like deliveries must not outweigh the rejections.
	const spamMessages = 12
	for range spamMessages {
		expectPrefix(t, "the reply to the spammer", r.replyToMessage(spammer, "buy-this now"), "550 5.7.1")
	}

	// Each of the other sources meets another verdict.
	reply := r.replyToMessage(mixed, "buy-this now")
	expectPrefix(t, "the reply to spam", reply, "550 5.7.1")
	reply = r.replyToMessage(mixed, "hello")
	expectPrefix(t, "the reply to a legitimate message", reply, "250 ")
	reply = r.replyToMessage(greylisted, "later-please")
	expectPrefix(t, "the reply to a greylisted message", reply, "451 4.7.1")
	reply = r.replyToMessage(infected, "a virus")
	expectPrefix(t, "the reply to a discarded message", reply, "250 ")
	reply = r.lastReplyTo(misaddressed, "RCPT TO:<user1@example.org>")
	expectPrefix(t, "the reply to a rejected recipient", reply, "550 5.1.1")

	r.eventually("the last message is logged", func() bool {
		b, err := os.ReadFile(r.mta.LogPath())
		return err == nil && bytes.Contains(b, []byte(", nrcpts=0, "))
	})

	// The log yields an event for each verdict. A delivery is logged first, and the rejection cancels its credit.
	got := replayEventCounts(t, r.mta.LogPath())
	for source, want := range map[netip.Addr]map[string]int{
		mixed:        {"delivered": 2, "spam_reject": 1},
		greylisted:   {"delivered": 1, "greylisted": 1},
		misaddressed: {"unknown_recipient": 1},
		infected:     {"delivered": 1, "other": 1},
		spammer:      {"delivered": spamMessages, "spam_reject": spamMessages},
	} {
		if !maps.Equal(got[source], want) {
			t.Errorf("the events of %s are %v, want %v", source, got[source], want)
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
	expectContains(t, "replay", string(out), fmt.Sprintf(`"prefix":"%s/32","cause":"protocol_abuse"`, spammer))
}
