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

// decryptCapture decrypts the captured segments. It fails the test for any message that cannot be decrypted, or that is
// compressed and therefore cannot be searched.
func (c *cluster) decryptCapture(all []lab.Segment) (w wireCapture) {
	c.t.Helper()
	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(c.key))
	if err != nil {
		c.t.Fatal(err)
	}
	b, err := aes.NewCipher(key)
	if err != nil {
		c.t.Fatal(err)
	}
	gcm, err := cipher.NewGCM(b)
	if err != nil {
		c.t.Fatal(err)
	}
	const label, head = "\xf4\x08mxshield", 5
	// A message consists of a version byte, the nonce and the ciphertext. The label and, on a stream, the frame header
	// are authenticated as additional data.
	open := func(b []byte, extra string) bool {
		if len(b) < 1+gcm.NonceSize() || b[0] != 1 {
			return false
		}
		plain, err := gcm.Open(nil, b[1:1+gcm.NonceSize()], b[1+gcm.NonceSize():], []byte(extra))
		if err != nil || len(plain) == 0 {
			return false
		}
		w.decryptedCount++
		w.plaintext = append(append(w.plaintext, plain...), "\n--\n"...)
		if isCompressed(plain) {
			c.t.Errorf("a message is compressed: %x", plain[:min(len(plain), 40)])
		}
		return true
	}
	for _, s := range all {
		if s.Proto != unix.IPPROTO_UDP {
			continue
		}
		w.packets = append(w.packets, s.Payload)
		if rest, ok := bytes.CutPrefix(s.Payload, []byte(label)); !ok || !open(rest, label[2:]) {
			c.t.Errorf("cannot decrypt a datagram from %s: %x", s.From, s.Payload[:min(len(s.Payload), 40)])
		}
	}
	cut := 0
	for _, s := range reassembleStreams(all) {
		if len(s) == 0 {
			continue // the connection failed or carried no data
		}
		rest, call := bytes.CutPrefix(s, []byte(label)) // only requests start with the label
		if call {
			w.requests = append(w.requests, s)
		}
		if len(rest) < head || rest[0] != 10 || len(rest)-head < int(binary.BigEndian.Uint32(rest[1:])) {
			cut++
			continue
		}
		n := head + int(binary.BigEndian.Uint32(rest[1:]))
		if !open(rest[head:n], string(rest[:head])+label[2:]) || n != len(rest) {
			c.t.Errorf("a stream cannot be decrypted or has more than one frame: %x", s[:min(len(s), 40)])
		}
	}
	// A few streams are truncated by the killed node or by the end of the capture.
	if cut > 3 {
		c.t.Errorf("%d streams were cut short", cut)
	}
	return w
}

// isCompressed reports whether a memberlist message, or any part of a compound message, is compressed.
func isCompressed(b []byte) bool {
	if len(b) > 5 && b[0] == 12 { // type 12: a checksum precedes the message
		b = b[5:]
	}
	if len(b) < 2 || b[0] != 7 { // type 7 is a compound message: count, lengths, then the parts
		return len(b) > 0 && b[0] == 9
	}
	n := int(b[1])
	at := 2 + 2*n
	for i := range n {
		if at >= len(b) || b[at] == 9 {
			return true
		}
		at += int(binary.BigEndian.Uint16(b[2+2*i:]))
	}
	return false
}

// reassembleStreams reassembles each direction of each TCP connection, up to its first missing segment.
func reassembleStreams(all []lab.Segment) (list [][]byte) {
	type flow struct{ from, to netip.AddrPort }
	type stream struct {
		first  uint32
		pieces []lab.Segment
	}
	open := map[flow]*stream{}
	var streams []*stream
	for _, s := range all {
		if s.Proto != unix.IPPROTO_TCP {
			continue
		}
		f := flow{s.From, s.To}
		if o := open[f]; s.SYN && (o == nil || o.first != s.Seq+1) {
			open[f] = &stream{first: s.Seq + 1}
			streams = append(streams, open[f])
		}
		if o := open[f]; o != nil && len(s.Payload) > 0 {
			o.pieces = append(o.pieces, s)
		}
	}
	for _, s := range streams {
		slices.SortStableFunc(s.pieces, func(a, b lab.Segment) int { return cmp.Compare(a.Seq-s.first, b.Seq-s.first) })
		var b []byte
		for _, p := range s.pieces {
			at := int(p.Seq - s.first)
			if at > len(b) {
				break
			}
			b = append(b, p.Payload[min(len(p.Payload), len(b)-at):]...)
		}
		list = append(list, b)
	}
	return list
}

// encodingsOf returns the encodings and hashes in which word could appear on the wire, keyed by a description.
func encodingsOf(word string) map[string][]byte {
	list := map[string][]byte{}
	for how, w := range map[string]string{"": word, "small ": strings.ToLower(word), "capital ": strings.ToUpper(word)} {
		b := []byte(w)
		list[how+"plain"] = b
		list[how+"hex"] = []byte(hex.EncodeToString(b))
		list[how+"HEX"] = []byte(strings.ToUpper(hex.EncodeToString(b)))
		back := bytes.Clone(b)
		slices.Reverse(back)
		list[how+"backwards"] = back
		for name, e := range map[string]*base64.Encoding{"base64": base64.RawStdEncoding, "base64url": base64.RawURLEncoding} {
			// Omit the base64 characters that share bits with neighboring bytes.
			for skip := range 3 {
				s := e.EncodeToString(append(make([]byte, skip), b...))
				list[fmt.Sprintf("%s%s at %d", how, name, skip)] = []byte(s[(skip*8+5)/6 : (skip+len(b))*8/6])
			}
		}
		var wide []byte
		for _, u := range utf16.Encode([]rune(w)) {
			wide = binary.LittleEndian.AppendUint16(wide, u)
		}
		list[how+"utf16"] = wide
		m := md5.Sum(b)
		s1 := sha1.Sum(b)
		s2 := sha256.Sum256(b)
		for name, sum := range map[string][]byte{"md5": m[:], "sha1": s1[:], "sha256": s2[:]} {
			list[how+name] = sum[:8]
			list[how+name+" in hex"] = []byte(hex.EncodeToString(sum[:8]))
		}
	}
	return list
}

// findLeakedWords describes each occurrence in text of one of words, in any of its encodings. Encodings shorter than
// five bytes are ignored because they can match by chance.
func findLeakedWords(text []byte, words []string) (list []string) {
	for _, w := range words {
		for how, b := range encodingsOf(w) {
			if i := bytes.Index(text, b); len(b) >= 5 && i >= 0 {
				list = append(list, fmt.Sprintf("%q, %s: %q", w, how, text[max(0, i-30):min(len(text), i+30)]))
			}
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
	for _, m := range slices.Concat(logAddress.FindAllStringSubmatch(log, -1), logName.FindAllStringSubmatch(log, -1)) {
		if w := m[1]; w != "unknown" {
			local, domain, _ := strings.Cut(w, "@")
			list = append(list, w, local, domain)
		}
	}
	slices.Sort(list)
	// Shorter words would match by chance.
	return slices.DeleteFunc(slices.Compact(list), func(w string) bool { return len(w) < 5 })
}

func TestLeakSearchFindsEncodedWords(t *testing.T) {
	words := extractNames("postfix/smtpd[7]: NOQUEUE: reject: RCPT from evil.helo.example.net[198.18.0.1]: 550 <John.Doe@example.org>: no; helo=<dialup.example.com>\n" +
		"postfix/smtpd[7]: 4A: client=unknown[198.18.0.2], sasl_username=alice")
	want := []string{"John.Doe", "John.Doe@example.org", "alice", "dialup.example.com", "evil.helo.example.net", "example.org"}
	if !slices.Equal(words, want) {
		t.Fatalf("%q, want %q", words, want)
	}
	noise := bytes.Repeat([]byte("\x00mx1\xc6\x12\x00\x01"), 50)
	if got := findLeakedWords(noise, words); len(got) > 0 {
		t.Errorf("found %q in noise", got)
	}
	for _, w := range words {
		for _, skip := range []int{0, 1, 2} {
			in := append(append(bytes.Repeat([]byte{'#'}, skip), w...), '!')
			for _, text := range []string{string(in), hex.EncodeToString(in), base64.StdEncoding.EncodeToString(in), base64.URLEncoding.EncodeToString(in)} {
				if len(findLeakedWords(slices.Concat(noise, []byte(text), noise), []string{w})) == 0 {
					t.Errorf("%q is not found in %q", w, text)
				}
			}
		}
		sum := sha256.Sum256([]byte(strings.ToLower(w)))
		if len(findLeakedWords(slices.Concat(noise, sum[:], noise), []string{w})) == 0 {
			t.Errorf("the hash of %q is not found", w)
		}
	}
}

// testNoPersonalDataOnWire captures cluster traffic while two real Postfix servers receive attacks and mail, operators
// run commands with free-text reasons, and a node rejoins without its state file. It then decrypts the capture and
// searches it for those reasons and for every email address and name in the mail logs.
func (c *cluster) testNoPersonalDataOnWire() wireCapture {
	t, ctx := c.t, c.t.Context()
	capture, err := c.topology.Net.Capture(gossipPort)
	if err != nil {
		t.Fatal(err)
	}
	stop := func() []lab.Segment {
		all, err := capture.Stop()
		if err != nil {
			t.Fatal(err)
		}
		return all
	}
	first := c.nodes[0]
	second := c.nodes[1]
	last := c.nodes[len(c.nodes)-1]
	src := c.nextSources(6)
	harvester := lab.Talk{
		Reply: shortTimeouts.Reply,
		Helo:  "dialup.harvester.example.com",
		From:  "<collector@harvester.example.com>",
	}
	legitimate := lab.Talk{Helo: "mail.partner.example.net", From: "<alice.cooper@partner.example.net>"}
	// Generate attacks and deliveries that put distinctive names into the logs.
	var offenders sync.WaitGroup
	offenders.Go(func() {
		lab.RunDictionaryAttack(ctx, c.topology.Net, src[0], first.smtpAddr(src[0]), lab.DictionaryOptions{Talk: harvester, Recipients: 40})
	})
	offenders.Go(func() {
		for i, n := range []int{5, 8} { // too few on either node alone to cause a block
			var guesses []string
			for k := range n {
				guesses = append(guesses, fmt.Sprintf("<%s%d%d@example.org>", []string{"heinrich", "magdalena", "siegfried", "walburga"}[k%4], i, k))
			}
			lab.RunDictionaryAttack(ctx, c.topology.Net, src[1], c.nodes[i].smtpAddr(src[1]), lab.DictionaryOptions{Talk: harvester, Recipients: n, Rcpt: guesses})
		}
	})
	submission := netip.AddrPortFrom(first.smtpAddr(src[2]).Addr(), 587)
	var users []string
	for i := range 25 {
		users = append(users, []string{"postbote", "hausmeister", "sekretariat", "buchhaltung", "geschaeftsleitung"}[i%5]+strconv.Itoa(i)+"@example.org")
	}
	offenders.Go(func() {
		lab.RunSASLBruteForce(ctx, c.topology.Net, src[2], submission, lab.SASLOptions{Talk: harvester, Attempts: len(users), Users: users})
	})
	offenders.Go(func() {
		lab.RelayProbe(ctx, c.topology.Net, src[3], second.smtpAddr(src[3]), lab.RelayOptions{Talk: harvester, Attempts: 10, Rcpt: "<victim@elsewhere.example.com>"})
	})
	lab.RunDictionaryAttack(ctx, c.topology.Net, src[4], second.smtpAddr(src[4]), lab.DictionaryOptions{Talk: harvester, Recipients: 1, Rcpt: []string{"<" + spamtrapAddr + ">"}})
	offenders.Wait()
	for _, r := range []*rig{first, second} {
		h := lab.SendLegitimateMail(ctx, c.topology.Net, lab.Legitimate4, r.smtpAddr(lab.Legitimate4), lab.LegitimateOptions{
			Talk:     legitimate,
			Messages: 3,
			To:       []string{"user17@example.org", "user23@example.org"},
			Unknown:  3,
		})
		if h.Accepted != 3 {
			t.Fatalf("legitimate sender: %+v", h.Result)
		}
	}
	dropped := []netip.Addr{src[0], src[1], src[2], src[3], src[4]}
	for i, a := range dropped {
		c.nodes[[]int{0, 1, 0, 1, 1}[i]].awaitBlock(a)
	}
	c.awaitDropping(c.nodes, true, src[0], src[1], src[3], src[4])
	// Operators give free-text reasons, which must not be replicated.
	first.mustCtl("block", "--reason", "the chairwoman insisted", src[5].String())
	second.mustCtl("allow", "add", "--reason", "ticket of Mister Smithers", src[3].String())
	last.mustCtl("unblock", "--reason", "Frau Lehmann telephoned", src[0].String())
	c.awaitDropStates(c.nodes, map[netip.Addr]bool{src[0]: false, src[3]: false, src[5]: true})
	c.awaitConvergence(c.nodes...)
	last.kill()
	if err := os.Remove(filepath.Join(last.dir, "state.db")); err != nil {
		t.Fatal(err)
	}
	last.start()
	c.awaitMembership(c.nodes...)
	c.awaitConvergence(c.nodes...)
	c.awaitDropping(c.nodes, true, src[5])

	w := c.decryptCapture(stop())
	words := []string{"chairwoman", "insisted", "Smithers", "Lehmann", "telephoned", spamtrapAddr}
	for _, r := range []*rig{first, second} {
		log, err := os.ReadFile(r.mta.LogPath())
		if err != nil {
			t.Fatal(err)
		}
		words = append(words, extractNames(string(log))...)
	}
	slices.Sort(words)
	words = slices.Compact(words)
	for _, must := range []string{"user17@example.org", "user23", "alice.cooper", "partner.example.net", "collector@harvester.example.com", "magdalena11", "geschaeftsleitung4", "dialup.harvester.example.com", "victim@elsewhere.example.com", "example.org"} {
		if !slices.Contains(words, must) {
			t.Errorf("the logs do not contain %q, so the search would not cover it", must)
		}
	}
	a := src[5].As4()
	blocked := []byte("mx3")
	if !bytes.Contains(w.plaintext, blocked) || !bytes.Contains(w.plaintext, a[:]) {
		t.Fatalf("the capture is incomplete: its %d bytes lack the expected block", len(w.plaintext))
	}
	for _, found := range findLeakedWords(w.plaintext, words) {
		t.Errorf("leaked in a decrypted message: %s", found)
	}
	var raw []byte
	for _, p := range slices.Concat(w.packets, w.requests) {
		raw = append(raw, p...)
	}
	for _, found := range findLeakedWords(raw, words) {
		t.Errorf("leaked in cleartext: %s", found)
	}
	t.Logf("%d datagrams and %d requests, %d messages of %d bytes decrypted, none contains any of %d words", len(w.packets), len(w.requests), w.decryptedCount, len(w.plaintext), len(words))
	return w
}
