package gossip

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"slices"
	"sync/atomic"
)

// This file checks everything that arrives from the network before memberlist sees it. memberlist panics on some
// correctly encrypted messages, such as an empty stream. The panic occurs in one of its own goroutines and would crash
// the agent. The code here therefore decrypts the input itself, and accepts only what real members send.

// These are memberlist's message types, as defined in its net.go. The type is the first byte of a message.
const (
	typePing         = 0
	typeIndirectPing = 1
	typeAck          = 2
	typeSuspect      = 3
	typeAlive        = 4
	typeDead         = 5
	typePushPull     = 6
	typeCompound     = 7 // several messages in one packet
	typeUser         = 8 // an application message
	typeEncrypt      = 10
	typeNack         = 11
	typeCRC          = 12
	typeError        = 13
	typeLabel        = 244
)

const (
	// encryptionVersion is memberlist's encryption version 1, AES-GCM without padding. Version 0 is rejected because
	// memberlist does not validate its padding.
	encryptionVersion  = 1
	nonceSize          = 12
	tagSize            = 16
	encryptionOverhead = 1 + nonceSize + tagSize
	labelHeaderSize    = 2 // 1 byte for the message type and 1 for the length of the label
	frameHeaderSize    = 5 // 1 byte for the message type and 4 for the frame length
	crcHeaderSize      = 5 // 1 byte for the message type and 4 for the checksum

	// maxUDPPayload is the size of the largest accepted datagram. Members send less than 1400 bytes.
	maxUDPPayload = 2048
	// maxFrame is the size of the largest stream frame, which is a message of MaxStream bytes plus its headers.
	maxFrame = MaxStream + 4096
	// maxPushPullNodes is the maximum number of members accepted in memberlist's state exchange (push/pull). It exceeds
	// the size of the local member table because a peer also lists dead members.
	maxPushPullNodes = 4 * maxMembers
)

var (
	errWrongLabel = errors.New("cluster label mismatch")
	errDecrypt    = errors.New("cannot decrypt message with any cluster key")
	errMalformed  = errors.New("authenticated message is malformed")
	errTooLong    = errors.New("message exceeds the size limit")
	errHungUp     = errors.New("peer closed the connection without replying; " +
		"check that it has the same cluster key and label")
)

// frameCodec encrypts, decrypts and validates frames. A frame is one UDP packet, or all that one side sends on a TCP
// stream. The side that opens a stream is its initiator and sends the request; the other side may send a response.
//
//	packet:    label, encrypted message
//	request:   label, header, encrypted message
//	response:         header, encrypted message
//
//	label:              typeLabel, length (1 byte), the cluster label
//	header:             typeEncrypt, length of the encrypted message (4 bytes)
//	encrypted message:  encryptionVersion, nonce, AES-GCM ciphertext, tag
//
// The AES-GCM additional data is the cluster label, which on a stream is preceded by the header.
type frameCodec struct {
	label       string                        // cluster label, never empty
	unencrypted bool                          // true if there is no key and nothing is encrypted (loopback only)
	aeads       atomic.Pointer[[]cipher.AEAD] // one cipher per key, the active key first
}

// setKeys replaces the keys. The first key is used for encryption.
func (c *frameCodec) setKeys(keys [][]byte) error {
	list := make([]cipher.AEAD, 0, len(keys))
	for _, key := range keys {
		block, err := aes.NewCipher(key)
		if err != nil {
			return err
		}
		aead, err := cipher.NewGCM(block)
		if err != nil {
			return err
		}
		list = append(list, aead)
	}

	c.aeads.Store(&list)
	return nil
}

// decrypt tries each key on an encrypted message. The result uses dst's buffer if that is large enough.
func (c *frameCodec) decrypt(dst, b, additionalData []byte) ([]byte, error) {
	if len(b) <= encryptionOverhead || b[0] != encryptionVersion {
		return nil, errDecrypt // too short to hold any plaintext, or wrong encryption version
	}

	nonce, ciphertext := b[1:1+nonceSize], b[1+nonceSize:]
	for _, aead := range *c.aeads.Load() {
		plain, err := aead.Open(dst[:0], nonce, ciphertext, additionalData)
		if err == nil {
			return plain, nil
		}
	}
	return nil, errDecrypt
}

// encodeFrame returns the labelled and encrypted frame with which this node starts a stream.
func (c *frameCodec) encodeFrame(plain []byte) []byte {
	b := c.labelHeader()
	if c.unencrypted {
		return append(b, plain...)
	}

	header := binary.BigEndian.AppendUint32([]byte{typeEncrypt}, uint32(len(plain)+encryptionOverhead))
	b = append(b, header...)
	additionalData := append(header, c.label...)
	return c.appendEncrypted(b, plain, additionalData)
}

// labelHeader returns the bytes that begin every packet and every request.
func (c *frameCodec) labelHeader() []byte {
	return append([]byte{typeLabel, byte(len(c.label))}, c.label...)
}

// appendEncrypted appends the encryption version, a new nonce, and plain encrypted with the active key.
func (c *frameCodec) appendEncrypted(b, plain, additionalData []byte) []byte {
	nonce := make([]byte, nonceSize)
	_, _ = rand.Read(nonce) // rand.Read never fails
	b = append(b, encryptionVersion)
	b = append(b, nonce...)

	active := (*c.aeads.Load())[0]
	return active.Seal(b, nonce, plain, additionalData)
}

// openResponse decrypts and validates a complete response frame, and returns the message in it.
func (c *frameCodec) openResponse(frame []byte) ([]byte, error) {
	if c.unencrypted {
		return frame, checkStream(frame, responseFrame)
	}
	if len(frame) < frameHeaderSize {
		return nil, errHungUp
	}

	plain, err := c.decryptFrame(frame)
	if err != nil {
		return nil, err
	}
	return plain, checkStream(plain, responseFrame)
}

// decryptFrame decrypts a stream frame that starts with its header, not with the label.
func (c *frameCodec) decryptFrame(frame []byte) ([]byte, error) {
	additionalData := slices.Concat(frame[:frameHeaderSize], []byte(c.label))
	return c.decrypt(nil, frame[frameHeaderSize:], additionalData)
}

// cutLabel checks the cluster label at the start of a packet and returns the rest of the packet.
func (c *frameCodec) cutLabel(b []byte) ([]byte, error) {
	end := labelHeaderSize + len(c.label)
	hasLabel := len(b) >= end && b[0] == typeLabel && int(b[1]) == len(c.label)
	if !hasLabel || string(b[labelHeaderSize:end]) != c.label {
		return nil, errWrongLabel
	}
	return b[end:], nil
}

// openPacket decrypts a datagram into dst's buffer, validates it and returns the message, whose first byte is its type.
func (c *frameCodec) openPacket(dst, b []byte) ([]byte, error) {
	if len(b) > maxUDPPayload {
		return nil, errTooLong
	}

	b, err := c.cutLabel(b)
	if err != nil {
		return nil, err
	}
	if !c.unencrypted {
		b, err = c.decrypt(dst, b, []byte(c.label))
		if err != nil {
			return nil, err
		}
	}

	// A checksum may precede the message.
	if len(b) >= crcHeaderSize && b[0] == typeCRC {
		checksum := binary.BigEndian.Uint32(b[1:crcHeaderSize])
		b = b[crcHeaderSize:]
		if crc32.ChecksumIEEE(b) != checksum {
			return nil, errMalformed
		}
	}

	return b, checkPacket(b)
}

// checkPacket returns an error unless b is a membership message, a bundle of membership messages (memberlist's compound
// type), or an application message.
func checkPacket(b []byte) error {
	switch {
	case len(b) == 0:
		return errMalformed
	case b[0] == typeCompound:
		return checkCompound(b)
	case b[0] == typeUser, isMembershipMessage(b):
		return nil
	}
	return errMalformed
}

// checkCompound validates a compound message. It consists of its type, the number of parts (1 byte), the length of each
// part (2 bytes), and the parts. Members never nest or compress the parts.
func checkCompound(b []byte) error {
	if len(b) < 2 {
		return errMalformed
	}
	count, lengths := int(b[1]), b[2:]
	if len(lengths) < 2*count {
		return errMalformed
	}

	parts := lengths[2*count:]
	for i := range count {
		size := int(binary.BigEndian.Uint16(lengths[2*i:]))
		if size == 0 || size > len(parts) || !isMembershipMessage(parts[:size]) {
			return errMalformed
		}
		parts = parts[size:]
	}

	if len(parts) > 0 {
		return errMalformed
	}
	return nil
}

// isMembershipMessage reports whether b is a well-formed message of memberlist's membership protocol.
func isMembershipMessage(b []byte) bool {
	switch b[0] {
	case typePing, typeIndirectPing, typeAck, typeNack, typeSuspect, typeAlive, typeDead:
		return isSingleMap(b[1:])
	}
	return false
}

// These are the values of the parameter fromInitiator.
const (
	requestFrame  = true // the frame comes from the side that opened the stream, and starts with the label
	responseFrame = false
)

// readFrame reads and validates one stream frame. It returns the frame still encrypted, because memberlist reads it
// again. If headerRead is not nil, it is called after the header has been read.
func (c *frameCodec) readFrame(r io.Reader, fromInitiator bool, headerRead func()) ([]byte, error) {
	// Check each part as soon as it has arrived, so that a foreign protocol is rejected early.
	var label []byte
	if fromInitiator {
		label = make([]byte, labelHeaderSize+len(c.label))
		if _, err := io.ReadFull(r, label); err != nil {
			return nil, err
		}
		if _, err := c.cutLabel(label); err != nil {
			return nil, err
		}
	}

	header := make([]byte, frameHeaderSize)
	msgType, length := header[:1], header[1:]
	if _, err := io.ReadFull(r, msgType); err != nil {
		return nil, err
	}
	if msgType[0] != typeEncrypt {
		return nil, errDecrypt
	}

	if _, err := io.ReadFull(r, length); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(length)
	if size <= encryptionOverhead {
		return nil, errMalformed
	}
	if size > maxFrame {
		return nil, errTooLong
	}

	if headerRead != nil {
		headerRead()
	}

	// The buffer grows as data arrives, so a forged length does not allocate memory.
	buf := bytes.NewBuffer(append(label, header...))
	if _, err := io.CopyN(buf, r, int64(size)); err != nil {
		return nil, err
	}
	frame := buf.Bytes()
	plain, err := c.decryptFrame(frame[len(label):])
	if err != nil {
		return nil, err
	}
	return frame, checkStream(plain, fromInitiator)
}

// readPlainHeader reads and validates the label and message type at the start of an unencrypted stream.
func (c *frameCodec) readPlainHeader(r io.Reader) ([]byte, error) {
	head := make([]byte, labelHeaderSize+len(c.label)+1)
	if _, err := io.ReadFull(r, head); err != nil {
		return nil, err
	}

	rest, err := c.cutLabel(head)
	if err != nil {
		return nil, err
	}
	if kind := rest[0]; kind != typePushPull && kind != typeUser && kind != typePing {
		return nil, errDecrypt
	}
	return head, nil
}

// pushPullHeader begins memberlist's state exchange. It is followed by Nodes member records, and then by UserStateLen
// bytes of application data.
type pushPullHeader struct {
	Nodes        int
	UserStateLen int
	Join         bool
}

// userHeader precedes an application message on a stream.
type userHeader struct {
	UserMsgLen int
}

// checkStream returns an error unless b is a message that members send on a stream. memberlist allocates memory for
// the lengths declared in a message before it reads the data, so they must match the actual sizes.
func checkStream(b []byte, fromInitiator bool) error {
	if len(b) == 0 {
		return errMalformed
	}

	kind, body := b[0], b[1:]
	isPing := fromInitiator && kind == typePing
	isAckOrError := !fromInitiator && (kind == typeAck || kind == typeError)
	switch {
	case kind == typePushPull:
		return checkPushPull(body)
	case fromInitiator && kind == typeUser:
		var h userHeader
		rest, ok := skipMap(body)
		if !ok || !decodeMap(body, &h) || h.UserMsgLen != len(rest) {
			return errMalformed
		}
		return nil
	case isPing || isAckOrError:
		if !isSingleMap(body) {
			return errMalformed
		}
		return nil
	default:
		return errMalformed
	}
}

// checkPushPull validates a message of memberlist's state exchange (push/pull): the header, the declared number of
// nodes, and the length of the application data that follows.
func checkPushPull(body []byte) error {
	var h pushPullHeader
	rest, ok := skipMap(body)
	if !ok || !decodeMap(body, &h) {
		return errMalformed
	}
	if h.Nodes < 0 || h.Nodes > maxPushPullNodes || h.UserStateLen > maxDigest+maxEnvelope {
		return errMalformed
	}

	for range h.Nodes {
		rest, ok = skipMap(rest)
		if !ok {
			return errMalformed
		}
	}
	if h.UserStateLen != len(rest) {
		return errMalformed
	}
	return nil
}
