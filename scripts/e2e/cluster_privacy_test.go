//go:build linux

package e2e

import (
	"bytes"
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"crypto/md5"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"unicode/utf16"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/lab"
)

// gossipPort is the UDP and TCP port of the cluster protocol.
const gossipPort = gossip.DefaultPort

// wireCapture holds captured cluster traffic, both as sent and decrypted with the cluster key.
type wireCapture struct {
	packets        [][]byte // encrypted UDP payloads
	requests       [][]byte // encrypted client side of each TCP stream
	plaintext      []byte   // concatenated plaintext of all messages
	decryptedCount int      // number of decrypted datagrams and frames
}

// Framing of memberlist's encrypted messages.
const (
	gossipLabel       = "mxshield"
	gossipLabelHeader = "\xf4\x08" + gossipLabel // type, length and label; begins each datagram and each request
	frameHeaderSize   = 5                        // the message type, and the length in four bytes
)

// Message types of memberlist.
const (
	compoundMessage   = 7 // a count, the lengths, and then the parts
	compressedMessage = 9
	encryptedMessage  = 10
	checksumMessage   = 12 // four bytes of checksum, and then another message
)

// newAEAD returns the cipher for the cluster's initial key.
func (c *cluster) newAEAD() cipher.AEAD {
	c.t.Helper()
	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(c.key))
	mustSucceed(c.t, err)
	blockCipher, err := aes.NewCipher(key)
	mustSucceed(c.t, err)
	gcm, err := cipher.NewGCM(blockCipher)
	mustSucceed(c.t, err)
	return gcm
}

// decryptCapture decrypts the captured segments. It fails the test for any message that cannot be decrypted, or that is
// compressed and therefore cannot be searched.
func (c *cluster) decryptCapture(segments []lab.Segment) (w wireCapture) {
	c.t.Helper()
	gcm := c.newAEAD()

	// A message consists of a version byte, the nonce and the ciphertext. The label and, on a stream, the frame header
	// are authenticated as additional data.
	decrypt := func(message []byte, additional string) bool {
		const encryptionVersion = 1
		nonceEnd := 1 + gcm.NonceSize()
		if len(message) < nonceEnd || message[0] != encryptionVersion {
			return false
		}
		plain, err := gcm.Open(nil, message[1:nonceEnd], message[nonceEnd:], []byte(additional))
		if err != nil || len(plain) == 0 {
			return false
		}

		w.decryptedCount++
		w.plaintext = append(w.plaintext, plain...)
		w.plaintext = append(w.plaintext, "\n--\n"...)
		if isCompressed(plain) {
			c.t.Errorf("a message is compressed: %.40x", plain)
		}
		return true
	}

	// Each datagram holds one message.
	for _, s := range segments {
		if s.Proto != unix.IPPROTO_UDP {
			continue
		}
		w.packets = append(w.packets, s.Payload)
		message, ok := bytes.CutPrefix(s.Payload, []byte(gossipLabelHeader))
		if !ok || !decrypt(message, gossipLabel) {
			c.t.Errorf("cannot decrypt a datagram from %s: %.40x", s.From, s.Payload)
		}
	}

	// So does each direction of a TCP connection.
	truncated := 0
	for _, stream := range reassembleStreams(segments) {
		if len(stream) == 0 {
			continue // the connection failed or carried no data
		}
		frame, isRequest := bytes.CutPrefix(stream, []byte(gossipLabelHeader))
		if isRequest {
			w.requests = append(w.requests, stream)
		}

		size, ok := frameSize(frame)
		if !ok {
			truncated++
			continue
		}
		header, message := frame[:frameHeaderSize], frame[frameHeaderSize:size]
		if !decrypt(message, string(header)+gossipLabel) {
			c.t.Errorf("cannot decrypt a stream: %.40x", stream)
		}
		if size != len(frame) {
			c.t.Errorf("a stream has %d bytes after its first frame, want none: %.40x", len(frame)-size, stream)
		}
	}

	// A few streams are truncated by the killed node or by the end of the capture.
	if truncated > 3 {
		c.t.Errorf("%d streams are truncated, want at most 3", truncated)
	}
	return w
}

// frameSize returns the size of the encrypted frame at the start of b, and whether b has a complete one.
func frameSize(b []byte) (size int, ok bool) {
	if len(b) < frameHeaderSize || b[0] != encryptedMessage {
		return 0, false
	}
	size = frameHeaderSize + int(binary.BigEndian.Uint32(b[1:]))
	return size, size <= len(b)
}

// isCompressed reports whether a memberlist message, or any part of a compound message, is compressed.
func isCompressed(b []byte) bool {
	const checksumHeaderSize = 1 + 4
	if len(b) > checksumHeaderSize && b[0] == checksumMessage {
		b = b[checksumHeaderSize:]
	}
	if len(b) < 2 || b[0] != compoundMessage {
		return len(b) > 0 && b[0] == compressedMessage
	}

	// The type and the count take one byte each, and each length takes two.
	parts := int(b[1])
	lengths := b[2:]
	at := 2 + 2*parts
	for i := range parts {
		if at >= len(b) || b[at] == compressedMessage {
			return true
		}
		at += int(binary.BigEndian.Uint16(lengths[2*i:]))
	}
	return false
}

// reassembleStreams reassembles each direction of each TCP connection, up to its first missing segment.
func reassembleStreams(all []lab.Segment) (list [][]byte) {
	type flow struct{ from, to netip.AddrPort }
	type stream struct {
		first  uint32 // sequence number of the first byte of data
		pieces []lab.Segment
	}

	// Assign the segments to streams. A SYN starts a new stream unless it is a retransmission.
	open := map[flow]*stream{}
	var streams []*stream
	for _, s := range all {
		if s.Proto != unix.IPPROTO_TCP {
			continue
		}
		f := flow{s.From, s.To}
		if current := open[f]; s.SYN && (current == nil || current.first != s.Seq+1) {
			open[f] = &stream{first: s.Seq + 1}
			streams = append(streams, open[f])
		}
		if current := open[f]; current != nil && len(s.Payload) > 0 {
			current.pieces = append(current.pieces, s)
		}
	}

	// Join the segments of each stream in order, without the bytes that were sent twice.
	for _, s := range streams {
		slices.SortStableFunc(s.pieces, func(a, b lab.Segment) int { return cmp.Compare(a.Seq-s.first, b.Seq-s.first) })
		var b []byte
		for _, p := range s.pieces {
			at := int(p.Seq - s.first)
			if at > len(b) {
				break
			}
			overlap := min(len(p.Payload), len(b)-at)
			b = append(b, p.Payload[overlap:]...)
		}
		list = append(list, b)
	}
	return list
}

// encodingsOf returns the encodings and hashes in which word could appear on the wire, keyed by a description.
func encodingsOf(word string) map[string][]byte {
	list := map[string][]byte{}
	cases := map[string]string{"": word, "lowercase ": strings.ToLower(word), "uppercase ": strings.ToUpper(word)}
	base64s := map[string]*base64.Encoding{"base64": base64.RawStdEncoding, "base64url": base64.RawURLEncoding}

	for how, variant := range cases {
		b := []byte(variant)
		list[how+"plain"] = b
		list[how+"hex"] = []byte(hex.EncodeToString(b))
		list[how+"HEX"] = []byte(strings.ToUpper(hex.EncodeToString(b)))

		reversed := bytes.Clone(b)
		slices.Reverse(reversed)
		list[how+"backwards"] = reversed

		for name, encoding := range base64s {
			// The encoding depends on the word's offset in a group of three bytes.
			for offset := range 3 {
				list[fmt.Sprintf("%s%s at %d", how, name, offset)] = base64AtOffset(encoding, b, offset)
			}
		}

		var wide []byte
		for _, u := range utf16.Encode([]rune(variant)) {
			wide = binary.LittleEndian.AppendUint16(wide, u)
		}
		list[how+"utf16"] = wide

		md5Sum := md5.Sum(b)
		sha1Sum := sha1.Sum(b)
		sha256Sum := sha256.Sum256(b)

		// The first eight bytes of a hash also find one that is truncated.
		for name, sum := range map[string][]byte{"md5": md5Sum[:], "sha1": sha1Sum[:], "sha256": sha256Sum[:]} {
			list[how+name] = sum[:8]
			list[how+name+" in hex"] = []byte(hex.EncodeToString(sum[:8]))
		}
	}
	return list
}

// base64AtOffset returns the base64 characters that encode b if offset other bytes precede it. It omits the characters
// that share bits with neighboring bytes.
func base64AtOffset(encoding *base64.Encoding, b []byte, offset int) []byte {
	const bitsPerChar = 6
	padded := append(make([]byte, offset), b...)
	encoded := encoding.EncodeToString(padded)

	first := (offset*8 + bitsPerChar - 1) / bitsPerChar // rounded up
	end := len(padded) * 8 / bitsPerChar                // rounded down
	return []byte(encoded[first:end])
}

// findLeakedWords describes each occurrence in text of one of words, in any of its encodings. Encodings shorter than
// five bytes are ignored because they can match by chance.
func findLeakedWords(text []byte, words []string) (list []string) {
	for _, w := range words {
		for how, b := range encodingsOf(w) {
			i := bytes.Index(text, b)
			if len(b) < 5 || i < 0 {
				continue
			}
			excerpt := text[max(0, i-30):min(len(text), i+30)]
			list = append(list, fmt.Sprintf("%q, %s: %q", w, how, excerpt))
		}
	}
	return list
}

var (
	logAddress = regexp.MustCompile(`<([^<>\s]+)>`)
	logName    = regexp.MustCompile(`(?:sasl_username|client|connect from|RCPT from|helo)[= ]<?([^\[\],;<>\s]+)`)
)

// extractNames returns the email addresses, login names and host names in a mail log, along with the local part and the
// domain of each address.
func extractNames(log string) (list []string) {
	matches := slices.Concat(logAddress.FindAllStringSubmatch(log, -1), logName.FindAllStringSubmatch(log, -1))
	for _, m := range matches {
		if w := m[1]; w != "unknown" {
			local, domain, _ := strings.Cut(w, "@")
			list = append(list, w, local, domain)
		}
	}

	slices.Sort(list)
	// Shorter words would match by chance.
	return slices.DeleteFunc(slices.Compact(list), func(w string) bool { return len(w) < 5 })
}

// TestLeakSearchFindsEncodedWords tests the search on which testNoPersonalDataOnWire relies.
func TestLeakSearchFindsEncodedWords(t *testing.T) {
	const log = "postfix/smtpd[7]: NOQUEUE: reject: RCPT from evil.helo.example.net[198.18.0.1]: " +
		"550 <John.Doe@example.org>: no; helo=<dialup.example.com>\n" +
		"postfix/smtpd[7]: 4A: client=unknown[198.18.0.2], sasl_username=alice"
	words := extractNames(log)
	want := []string{
		"John.Doe", "John.Doe@example.org", "alice", "dialup.example.com", "evil.helo.example.net", "example.org",
	}
	if !slices.Equal(words, want) {
		t.Fatalf("extractNames() = %q, want %q", words, want)
	}

	// The noise resembles a legitimate message, with a node name and an IP address.
	noise := bytes.Repeat([]byte("\x00mx1\xc6\x12\x00\x01"), 50)
	if got := findLeakedWords(noise, words); len(got) > 0 {
		t.Errorf("found %q in noise, want nothing", got)
	}

	isFoundInNoise := func(word string, text []byte) bool {
		message := slices.Concat(noise, text, noise)
		return len(findLeakedWords(message, []string{word})) > 0
	}
	for _, w := range words {
		for offset := range 3 { // in a base64 group
			in := []byte(strings.Repeat("#", offset) + w + "!")
			for _, text := range []string{
				string(in),
				hex.EncodeToString(in),
				base64.StdEncoding.EncodeToString(in),
				base64.URLEncoding.EncodeToString(in),
			} {
				if !isFoundInNoise(w, []byte(text)) {
					t.Errorf("%q is not found in %q", w, text)
				}
			}
		}

		sum := sha256.Sum256([]byte(strings.ToLower(w)))
		if !isFoundInNoise(w, sum[:]) {
			t.Errorf("the hash of %q is not found", w)
		}
	}
}

// testNoPersonalDataOnWire captures cluster traffic while two real Postfix servers receive attacks and mail, operators
// run commands with free-text reasons, and a node rejoins without its state file. It then decrypts the capture and
// searches it for those reasons and for every email address and name in the mail logs.
func (c *cluster) testNoPersonalDataOnWire() wireCapture {
	t := c.t
	capture, err := c.topology.Net.Capture(gossipPort)
	if err != nil {
		t.Fatal(err)
	}

	first := c.nodes[0]
	second := c.nodes[1]
	last := c.nodes[len(c.nodes)-1]
	src := c.nextSources(6) // five attackers, and an address for a manual block

	// Attacks and deliveries put distinctive names into the logs.
	c.runAttacksWithNames(src[:5])
	for _, r := range []*rig{first, second} {
		got := r.sendMail(lab.Legitimate4, r.smtpAddr(lab.Legitimate4), lab.LegitimateOptions{
			Talk:     lab.Talk{Helo: "mail.partner.example.net", From: "<alice.cooper@partner.example.net>"},
			Messages: 3,
			To:       []string{"user17@example.org", "user23@example.org"},
			Unknown:  3,
		})
		if got.Accepted != 3 {
			t.Fatalf("%s accepted %d legitimate messages, want 3: %+v", r.host.Name(), got.Accepted, got.Result)
		}
	}

	// Each attacker is blocked by the node that it attacked last.
	for i, attacked := range []*rig{first, second, first, second, second} {
		attacked.awaitBlock(src[i])
	}
	c.awaitDropped(c.nodes, src[0], src[1], src[3], src[4])

	// Operators give free-text reasons, which peers receive.
	first.mustCtl("block", "--reason", "the chairwoman insisted", src[5].String())
	second.mustCtl("allow", "add", "--reason", "ticket of Mister Smithers", src[3].String())
	last.mustCtl("unblock", "--reason", "Frau Lehmann telephoned", src[0].String())
	c.awaitDropStates(c.nodes, map[netip.Addr]bool{src[0]: false, src[3]: false, src[5]: true})
	c.awaitConvergence(c.nodes...)

	// A node without its state file receives all entries again.
	last.kill()
	if err := os.Remove(filepath.Join(last.dir, "state.db")); err != nil {
		t.Fatal(err)
	}
	last.start()
	c.awaitMembership(c.nodes...)
	c.awaitConvergence(c.nodes...)
	c.awaitDropped(c.nodes, src[5])

	// The capture has the entries, but none of the words.
	segments, err := capture.Stop()
	if err != nil {
		t.Fatal(err)
	}
	wire := c.decryptCapture(segments)
	words := c.personalWords()

	// The name of a node and a blocked address show that the search would find what the messages contain.
	if !bytes.Contains(wire.plaintext, []byte("mx3")) {
		t.Fatalf("the capture is incomplete: its %d bytes lack the node name mx3", len(wire.plaintext))
	}
	if !bytes.Contains(wire.plaintext, src[5].AsSlice()) {
		t.Fatalf("the capture is incomplete: its %d bytes lack the block of %s", len(wire.plaintext), src[5])
	}

	for _, found := range findLeakedWords(wire.plaintext, words) {
		t.Errorf("leaked in a decrypted message: %s", found)
	}
	raw := bytes.Join(slices.Concat(wire.packets, wire.requests), nil)
	reasonWords := []string{"chairwoman", "insisted", "Smithers", "Lehmann", "telephoned"}
	for _, found := range findLeakedWords(raw, slices.Concat(words, reasonWords)) {
		t.Errorf("leaked in cleartext: %s", found)
	}

	t.Logf("%d datagrams and %d requests, %d messages of %d bytes decrypted and searched for %d words",
		len(wire.packets), len(wire.requests), wire.decryptedCount, len(wire.plaintext), len(words))
	return wire
}

// runAttacksWithNames attacks the first two nodes concurrently, in a different way from each of five sources.
func (c *cluster) runAttacksWithNames(src []netip.Addr) {
	ctx := c.t.Context()
	first := c.nodes[0]
	second := c.nodes[1]
	harvester := lab.Talk{
		Reply: shortTimeouts.Reply,
		Helo:  "dialup.harvester.example.com",
		From:  "<collector@harvester.example.com>",
	}
	guess := func(r *rig, from netip.Addr, n int, recipients ...string) {
		o := lab.DictionaryOptions{Talk: harvester, Recipients: n, Rcpt: recipients}
		r.runDictionaryAttack(from, r.smtpAddr(from), o)
	}

	var attacks sync.WaitGroup

	// A dictionary attack on one node.
	attacks.Go(func() { guess(first, src[0], guessesForBlock) })

	// A dictionary attack that is split between both nodes.
	attacks.Go(func() {
		names := []string{"heinrich", "magdalena", "siegfried", "walburga"}
		for i, n := range []int{5, 8} { // too few on either node alone to cause a block
			var guesses []string
			for k := range n {
				guesses = append(guesses, fmt.Sprintf("<%s%d%d@example.org>", names[k%len(names)], i, k))
			}
			guess(c.nodes[i], src[1], n, guesses...)
		}
	})

	// Password guessing.
	attacks.Go(func() {
		names := []string{"postbote", "hausmeister", "sekretariat", "buchhaltung", "geschaeftsleitung"}
		var users []string
		for i := range 25 {
			users = append(users, names[i%len(names)]+strconv.Itoa(i)+"@example.org")
		}
		submission := netip.AddrPortFrom(first.smtpAddr(src[2]).Addr(), 587)
		o := lab.SASLOptions{Talk: harvester, Attempts: len(users), Users: users}
		lab.RunSASLBruteForce(ctx, c.topology.Net, src[2], submission, o)
	})

	// Relay attempts.
	attacks.Go(func() {
		o := lab.RelayOptions{Talk: harvester, Attempts: 10, Rcpt: "<victim@elsewhere.example.com>"}
		lab.RelayProbe(ctx, c.topology.Net, src[3], second.smtpAddr(src[3]), o)
	})

	// A spamtrap hit.
	guess(second, src[4], 1, "<"+spamtrapAddr+">")
	attacks.Wait()
}

// personalWords returns the spamtrap and the names in the mail logs of the first two nodes.
func (c *cluster) personalWords() []string {
	words := []string{spamtrapAddr}
	for _, r := range c.nodes[:2] {
		words = append(words, extractNames(readFile(c.t, r.mta.LogPath()))...)
	}
	slices.Sort(words)
	words = slices.Compact(words)

	for _, want := range []string{
		"user17@example.org", "user23", "alice.cooper", "partner.example.net", "collector@harvester.example.com",
		"magdalena11", "geschaeftsleitung4", "dialup.harvester.example.com", "victim@elsewhere.example.com",
		"example.org",
	} {
		if !slices.Contains(words, want) {
			c.t.Errorf("the logs do not contain %q, so the search would not cover it", want)
		}
	}
	return words
}
