package score

import (
	"encoding/binary"

	"github.com/mxshield/mxshield/agent/lib/binread"
)

// The outageDetector is one record in the secondary part of the state file, with the key 0xff, 'u'. Its value is as
// follows (little endian, sizes in bytes):
//
//	version (1), lastSerial (4), number of domains (4)
//	for each domain: its hash, serial, firstReject and lastEvidence (4 each),
//	    the number of clients (1) and their hashes (8 each), the number of recipients (1) and their hashes (4 each)
//	for each lost recipient: its hash and its serial (4 each)
const (
	outagesKeyTag  = 'u'
	outagesVersion = 1
)

func (o *outageDetector) save(put saveFunc) {
	if o.isUnsaved {
		o.isUnsaved = false
		put([]byte{auxKeyPrefix, outagesKeyTag}, o.encode())
	}
}

// encode returns the stored form of the detector, or nil if it is empty.
func (o *outageDetector) encode() []byte {
	if o.domains.Len() == 0 && o.lostIn.Len() == 0 {
		return nil
	}

	le := binary.LittleEndian
	b := le.AppendUint32([]byte{outagesVersion}, o.lastSerial)
	b = le.AppendUint32(b, uint32(o.domains.Len()))

	// binary.Append cannot fail for slices of integers.
	for hash, domain := range o.domains.All() {
		b, _ = binary.Append(b, le, []uint32{hash, domain.serial, domain.firstReject, domain.lastEvidence})
		b = append(b, byte(len(domain.clients)))
		b, _ = binary.Append(b, le, domain.clients)
		b = append(b, byte(len(domain.recipients)))
		b, _ = binary.Append(b, le, domain.recipients)
	}

	for recipient, serial := range o.lostIn.All() {
		b = le.AppendUint32(b, recipient)
		b = le.AppendUint32(b, *serial)
	}
	return b
}

// load restores the detector from the output of encode.
func (o *outageDetector) load(val []byte) error {
	in := binread.New(val)
	in.Require(in.Uint8() == outagesVersion)
	loaded := outageDetector{lastSerial: in.Uint32()}

	for range min(in.Uint32(), maxSuspectDomains) {
		domain := loaded.domains.Touch(in.Uint32(), maxSuspectDomains)
		*domain = suspectDomain{serial: in.Uint32(), firstReject: in.Uint32(), lastEvidence: in.Uint32()}
		for range in.Uint8() {
			domain.clients = append(domain.clients, in.Uint64())
		}
		for range in.Uint8() {
			domain.recipients = append(domain.recipients, in.Uint32())
		}
	}

	for len(in.Rest) > 0 {
		serial := loaded.lostIn.Touch(in.Uint32(), maxLostRecipients)
		*serial = in.Uint32()
	}

	if !in.Done() {
		return invalidRecordf("malformed outages of the user table")
	}
	*o = loaded
	return nil
}
