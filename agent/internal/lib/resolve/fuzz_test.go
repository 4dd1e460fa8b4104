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
	for _, text := range [][]string{{"2.0.0.127.test. 300 IN A 127.0.0.2"}, {"2.0.0.127.test. 300 IN CNAME b.test.", "b.test. 1 IN A 127.0.0.2"}, {"b.test. 1 IN A 127.0.0.2"}, nil} {
		m := new(dns.Msg).SetReply(query)
		for _, s := range text {
			m.Answer = append(m.Answer, mustRR(f, s))
		}
		m.Ns = []dns.RR{mustRR(f, "test. 900 IN SOA ns.test. root.test. 1 2 3 4 300")}
		m.Compress = true
		b, err := m.Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
		f.Add(b[:len(b)-5])
	}
	f.Add([]byte{0x12, 0x34, 0x81, 0, 0, 1, 0xff, 0xff, 0, 0, 0, 0, 0xc0, 12})
	r, err := New(Options{Servers: nil, ResolvConf: "/nonexistent"})
	if err != nil {
		f.Fatal(err)
	}
	q := question{"2.0.0.127.test.", dns.TypeA}
	f.Fuzz(func(t *testing.T, b []byte) {
		m, e := decode(b, query)
		if e != nil {
			if m != nil && e.Kind != TooLarge {
				t.Fatal("decode returned both a message and an error")
			}
			return
		}
		if m.Truncated {
			return // only the header of a truncated response is used
		}
		if m.Id != query.Id || !m.Response {
			t.Fatal("accepted a message that is not a response to the query")
		}
		a, e := r.parseResponse(q, m)
		if e != nil {
			return
		}
		if (len(a.Records) > 0) == (a.NXDomain || a.NoData) || a.NXDomain && a.NoData {
			t.Fatalf("%+v is inconsistent", a)
		}
		if len(m.Question) != 1 || !strings.EqualFold(m.Question[0].Name, q.name) {
			t.Fatalf("an answer to %v", m.Question)
		}
		if a.TTL < time.Minute || a.TTL > time.Hour {
			t.Fatalf("TTL %s", a.TTL)
		}
		for _, rr := range a.Records {
			if _, ok := rr.(*dns.A); !ok || len(a.Records) > maxRecords {
				t.Fatalf("%v", rr)
			}
		}
	})
}
