package gossip

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
)

// Valid packets and streams pass, and a single defect in any layer causes a rejection.
func TestFrameValidation(t *testing.T) {
	key, _ := ParseKey(clusterKey)
	c := &frameCodec{label: defaultLabel}
	if err := c.setKeys([][]byte{key}); err != nil {
		t.Fatal(err)
	}

	t.Run("packets", func(t *testing.T) { checkPacketValidation(t, c) })
	t.Run("streams", func(t *testing.T) { checkStreamValidation(t, c) })
}

// plainMessage returns an unencrypted memberlist message.
func plainMessage(msgType byte, body string) []byte { return append([]byte{msgType}, body...) }

// compound returns a memberlist message that contains several others.
func compound(parts ...[]byte) []byte {
	b := []byte{typeCompound, byte(len(parts))}
	for _, p := range parts {
		b = binary.BigEndian.AppendUint16(b, uint16(len(p)))
	}
	return append(b, bytes.Join(parts, nil)...)
}

// seqNoMap is the msgpack body of a ping or an acknowledgement: a map with the field SeqNo = 1.
const seqNoMap = "\x81\xa5SeqNo\x01"

// memberlist supports compressed messages and an older encryption version with padding. This package rejects both.
const typeCompressed, oldEncryptionVersion = 9, 0

// paddedPlaintext is two AES blocks with valid padding for oldEncryptionVersion.
var paddedPlaintext = bytes.Repeat([]byte{16}, 32)

func checkPacketValidation(t *testing.T, c *frameCodec) {
	encrypt := func(plain []byte) []byte { return encryptedPacket(clusterKey, encryptionVersion, plain) }
	user := []byte{typeUser, 1, 2, 3}
	ping := plainMessage(typePing, seqNoMap)
	compressed := []byte{typeCompressed, 0}
	hugeMeta := plainMessage(typeAlive, "\x81\xa4Meta\xc6\x7f\xff\xff\xff") // the field Meta claims to have 2 GiB
	good := encrypt(ping)
	unlabelled := bytes.TrimPrefix(good, withLabel(defaultLabel, nil))

	for _, tt := range []struct {
		name   string
		packet []byte
		want   error
	}{
		{"ping", good, nil},
		{"user", encrypt(user), nil},
		{"compound", encrypt(compound(ping, ping)), nil},
		{"empty compound", encrypt(compound()), nil},

		{"no bytes", nil, errWrongLabel},
		{"no label", unlabelled, errWrongLabel},
		{"another label", withLabel("other", unlabelled), errWrongLabel},
		{"another label of the same length", withLabel("mxshielD", unlabelled), errWrongLabel},

		{"another key", encryptedPacket(testKey(2), encryptionVersion, ping), errDecrypt},
		{"not encrypted", withLabel(defaultLabel, ping), errDecrypt},
		{"truncated", good[:len(good)-1], errDecrypt},
		{"empty", encrypt(nil), errDecrypt},
		{"old version", encryptedPacket(clusterKey, oldEncryptionVersion, paddedPlaintext), errDecrypt},
		{"too long", encrypt(slices.Concat(user, make([]byte, maxUDPPayload))), errTooLong},

		{"compressed", encrypt(compressed), errMalformed},
		{"push/pull", encrypt([]byte{typePushPull, 0}), errMalformed},
		{"compound in compound", encrypt(compound(compound(ping))), errMalformed},
		{"user in compound", encrypt(compound(ping, user)), errMalformed},
		{"compressed in compound", encrypt(compound(compressed)), errMalformed},
		{"empty part", encrypt(compound(nil)), errMalformed},
		{"truncated compound", encrypt(compound(ping, ping)[:20]), errMalformed},
		{"data after the compound", encrypt(append(compound(ping), 0)), errMalformed},
		{"oversized field in compound", encrypt(compound(ping, hugeMeta)), errMalformed},
		{"data after the ping", encrypt(append(bytes.Clone(ping), 0)), errMalformed},
		{"wrong checksum", encrypt(append([]byte{typeCRC, 0, 0, 0, 0}, ping...)), errMalformed},
	} {
		if _, err := c.openPacket(nil, tt.packet); err != tt.want {
			t.Errorf("%s: openPacket error = %v, want %v", tt.name, err, tt.want)
		}
	}
}

func checkStreamValidation(t *testing.T, c *frameCodec) {
	const request, response = true, false
	encrypt := func(msgType byte, body string) []byte {
		return encryptedStream(clusterKey, encryptionVersion, plainMessage(msgType, body))
	}
	// The numbers in the header of a push/pull are given in msgpack.
	pushPull := func(nodes, stateLen, rest string) []byte {
		return encrypt(typePushPull, "\x83\xa5Nodes"+nodes+"\xacUserStateLen"+stateLen+"\xa4Join\xc3"+rest)
	}
	const zero, two, million = "\x00", "\x02", "\xce\x00\x0f\x42\x40"
	ping := plainMessage(typePing, seqNoMap)
	userMessage := func(length, data string) []byte { return encrypt(typeUser, "\x81\xaaUserMsgLen"+length+data) }
	const three, oneTwentySeven, minusOne = "\x03", "\x7f", "\xff"

	// The frame gets another byte, and the length in its header, which is authenticated, is raised to match.
	lengthChanged := append(encrypt(typePing, seqNoMap), 0)
	lengthChanged[frameHeaderSize-1]++

	for _, tt := range []struct {
		name          string
		frame         []byte
		fromInitiator bool
		want          error
	}{
		{"push/pull", pushPull(zero, zero, ""), request, nil},
		{"push/pull response", pushPull(zero, zero, ""), response, nil},
		{"ping", encrypt(typePing, seqNoMap), request, nil},
		{"ack", encrypt(typeAck, seqNoMap), response, nil},
		{"error", encrypt(typeError, "\x81\xa5Error\xa3why"), response, nil},
		{"user", userMessage(three, "abc"), request, nil},

		{"ping as a response", encrypt(typePing, seqNoMap), response, errMalformed},
		{"ack without a number", encrypt(typeAck, ""), response, errMalformed},
		{"ack as a request", encrypt(typeAck, seqNoMap), request, errMalformed},
		{"user shorter than declared", userMessage(oneTwentySeven, "abc"), request, errMalformed},
		{"user with a negative length", userMessage(minusOne, "abc"), request, errMalformed},
		{"a million nodes", pushPull(million, zero, ""), request, errMalformed},
		{"a million bytes of state", pushPull(zero, million, ""), request, errMalformed},
		{"fewer nodes than declared", pushPull(two, zero, "\x81\xa4Name\xa1x"), request, errMalformed},
		{"more state than declared", pushPull(zero, zero, "\x00"), request, errMalformed},
		{"no header", encrypt(typePushPull, "\xc1"), request, errMalformed},
		{"compressed", encrypt(typeCompressed, "\x00"), request, errMalformed},
		{"alive", encrypt(typeAlive, "\x00"), request, errMalformed},
		{"empty", encryptedStream(clusterKey, encryptionVersion, nil), request, errMalformed},

		{"another key", encryptedStream(testKey(2), encryptionVersion, ping), request, errDecrypt},
		{"old version", encryptedStream(clusterKey, oldEncryptionVersion, paddedPlaintext), request, errDecrypt},
		{"not encrypted", ping, request, errDecrypt},
		{"length changed", lengthChanged, request, errDecrypt},
		{"too long", binary.BigEndian.AppendUint32([]byte{typeEncrypt}, maxFrame+1), request, errTooLong},
		{"truncated", encrypt(typePing, seqNoMap)[:20], request, io.EOF},
	} {
		input := tt.frame
		if tt.fromInitiator {
			input = withLabel(defaultLabel, input)
		}

		got, err := c.readFrame(bytes.NewReader(input), tt.fromInitiator, nil)
		if err != tt.want {
			t.Errorf("%s: readFrame error = %v, want %v", tt.name, err, tt.want)
		}
		if err == nil && !bytes.Equal(got, input) {
			t.Errorf("%s: readFrame = %x, want the input %x", tt.name, got, input)
		}
	}
}

// Maps of complete scalar values are accepted. Nested and truncated values are rejected.
func TestOnlyFlatMsgpackMapsAreAccepted(t *testing.T) {
	long := strings.Repeat("x", 300)
	for _, v := range []string{
		"\x00", "\x7f", "\xff", // fixint
		"\xc0", "\xc2", "\xc3", // nil, false, true
		"\xcc\xff", "\xcd\xff\xff", "\xce\xff\xff\xff\xff", "\xd3\x00\x00\x00\x00\x00\x00\x00\x01", // integers
		"\xca\x00\x00\x00\x00",                                  // float
		"\xa0", "\xa3abc", "\xd9\x03abc", "\xda\x01\x2c" + long, // strings
		"\xc4\x00", "\xc6\x00\x00\x01\x2c" + long, // bytes
	} {
		b := []byte("\x82\xa1a" + v + "\xa1b\x01") // the map {"a": v, "b": 1}
		if !isSingleMap(b) {
			t.Errorf("isSingleMap(%.20q) = false, want true", b)
		}
		for n := range b {
			if isSingleMap(b[:n]) {
				t.Errorf("isSingleMap(%.20q truncated to %d bytes) = true, want false", b, n)
			}
		}
	}

	// "\x81\xa1a" begins a map with the single field "a".
	for _, b := range []string{
		"", "\x00", "\xc0", "\x91\x01", "\xde\x00\x01\xa1a\x01", // not a fixmap
		"\x81\xa0\x01", "\x81\x01\x01", // invalid field name
		"\x81\xa1a\x90", "\x81\xa1a\x80", "\x81\xa1a\xdd\x00\x00\x00\x00", // nested
		"\x81\xa1a\xc1", "\x81\xa1a\xd4\x05\x00", "\x81\xa1a\xc7\x00\x05", // reserved type, extensions
		"\x81\xa1a\xc6\xff\xff\xff\xff", "\x80\x00", // wrong length
	} {
		if isSingleMap([]byte(b)) {
			t.Errorf("isSingleMap(%q) = true, want false", b)
		}
	}
}

func newCodec(t *testing.T, key string) *frameCodec {
	c := &frameCodec{label: defaultLabel}
	if err := c.setKeys([][]byte{mustParseKey(t, key)}); err != nil {
		t.Fatal(err)
	}
	return c
}

// With AES-GCM, one repeated nonce lets an observer forge messages. All nodes share the key, so a counter would repeat.
func TestEqualMessagesAreEncryptedDifferently(t *testing.T) {
	seen := map[string]bool{}
	for range 2 {
		node := newCodec(t, clusterKey)
		for range 1000 {
			frame := string(node.encodeFrame([]byte("hi")))
			if seen[frame] {
				t.Fatalf("frame %d repeats an earlier one, want a new nonce for each", len(seen)+1)
			}
			seen[frame] = true
		}
	}
}

func TestResponseNeedsClusterKey(t *testing.T) {
	ack := plainMessage(typeAck, seqNoMap)
	for name, tt := range map[string]struct {
		frame []byte
		want  error
	}{
		"cluster key": {encryptedStream(clusterKey, encryptionVersion, ack), nil},
		"other key":   {encryptedStream(testKey(99), encryptionVersion, ack), errDecrypt},
		"unencrypted": {ack, errDecrypt},
	} {
		if _, err := newCodec(t, clusterKey).openResponse(tt.frame); !errors.Is(err, tt.want) {
			t.Errorf("%s: got the error %v, want %v", name, err, tt.want)
		}
	}
}
