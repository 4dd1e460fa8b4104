package resolve

import (
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// FuzzDecode converts arbitrary packets to an Answer. It checks that nothing panics, and that only records of the
// requested type in a response to the same question are accepted.
func FuzzDecode(f *testing.F) {
	query := new(dns.Msg).SetQuestion("2.0.0.127.test.", dns.TypeA)
	query.Id = 0x1234
	for _, records := range [][]string{
		{"2.0.0.127.test. 300 IN A 127.0.0.2"},
		{"2.0.0.127.test. 300 IN CNAME b.test.", "b.test. 1 IN A 127.0.0.2"},
		{"b.test. 1 IN A 127.0.0.2"},
		nil,
	} {
		msg := new(dns.Msg).SetReply(query)
		for _, s := range records {
			msg.Answer = append(msg.Answer, mustRR(f, s))
		}
		msg.Ns = []dns.RR{mustRR(f, "test. 900 IN SOA ns.test. root.test. 1 2 3 4 300")}
		msg.Compress = true

		b, err := msg.Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
		f.Add(b[:len(b)-5]) // ends within the last record
	}
	f.Add([]byte{
		0x12, 0x34, 0x81, 0, // the query's ID, and the flags of a response
		0, 1, 0xff, 0xff, 0, 0, 0, 0, // one question and 65,535 answers
		0xc0, 12, // a compressed name that points to itself
	})

	r, err := New(Options{Servers: nil, ResolvConf: "/nonexistent"})
	if err != nil {
		f.Fatal(err)
	}
	q := question{"2.0.0.127.test.", dns.TypeA}

	f.Fuzz(func(t *testing.T, b []byte) {
		msg, lookupErr := decode(b, query)
		if lookupErr != nil {
			if msg != nil && lookupErr.Kind != TooLarge {
				t.Fatal("decode returned both a message and an error")
			}
			return
		}
		if msg.Truncated {
			return // only the header of a truncated response is used
		}
		if msg.Id != query.Id || !msg.Response {
			t.Fatal("accepted a message that is not a response to the query")
		}

		answer, lookupErr := r.parseResponse(q, msg)
		if lookupErr != nil {
			return
		}
		isNegative := answer.NXDomain || answer.NoData
		isBothNegatives := answer.NXDomain && answer.NoData
		if (len(answer.Records) > 0) == isNegative || isBothNegatives {
			t.Fatalf("answer = %+v, want exactly one of records, NXDomain and NoData", answer)
		}
		if len(msg.Question) != 1 || !strings.EqualFold(msg.Question[0].Name, q.name) {
			t.Fatalf("accepted an answer to %v, want only answers to %s", msg.Question, q.name)
		}
		if answer.TTL < time.Minute || answer.TTL > time.Hour {
			t.Fatalf("TTL = %s, want a minute to an hour", answer.TTL)
		}
		if len(answer.Records) > maxRecords {
			t.Fatalf("accepted %d records, want at most %d", len(answer.Records), maxRecords)
		}
		for _, rr := range answer.Records {
			if _, ok := rr.(*dns.A); !ok {
				t.Fatalf("accepted the record %v, want only A records", rr)
			}
		}
	})
}
