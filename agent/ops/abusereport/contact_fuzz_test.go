package abusereport

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// cannedRegistry is an HTTP transport that answers every RDAP query with the same body.
type cannedRegistry []byte

func (body cannedRegistry) RoundTrip(q *http.Request) (*http.Response, error) {
	if strings.HasSuffix(q.URL.Path, "/ipv4.json") {
		body = []byte(`{"version":"1.0","services":[[["198.18.0.0/15"],["https://rdap.example.net/"]]]}`)
	}
	return &http.Response{
		StatusCode: http.StatusOK,
		Header:     http.Header{},
		Body:       io.NopCloser(bytes.NewReader(body)),
		Request:    q,
	}, nil
}

// FuzzFindContact checks that no TXT record or RDAP response yields anything but one plain email address, and that a
// response is cached only for addresses near the queried one.
func FuzzFindContact(f *testing.F) {
	for txt, contact := range map[string]string{
		"":                                     "abuse@example.net",
		"noreply@example.net,desk@example.net": "",
		"a@b.example\r\nBcc: c@d.example":      "x@example.net>, <y@example.net",
	} {
		w := httptest.NewRecorder()
		networkResponse("198.0.0.0", "198.255.255.255", contact)(w, nil)
		f.Add(txt, w.Body.Bytes())
	}

	client := netip.MustParseAddr("198.18.0.7")
	f.Fuzz(func(t *testing.T, txt string, response []byte) {
		lookupTXT := func(context.Context, string) ([]string, error) { return []string{txt}, nil }
		c, err := NewContactFinder(lookupTXT, "test", "https://bootstrap.example.net/", nil)
		if err != nil {
			t.Fatal(err)
		}
		c.rdap.HTTP.Transport = cannedRegistry(response)

		contact, err := c.Find(t.Context(), client, time.Unix(1e9, 0))
		for p := range c.cache {
			if !p.Contains(client) || p.Bits() < Network(client).Bits() {
				t.Errorf("the response is cached for %s, want a prefix around %s within its /24", p, client)
			}
		}
		if err != nil {
			return
		}

		m, err := mail.ReadMessage(strings.NewReader("To: " + contact.Address + "\r\n\r\n"))
		if err != nil {
			t.Fatalf("parse a header with the contact %q: %v", contact.Address, err)
		}
		to, err := m.Header.AddressList("To")
		if err != nil {
			t.Fatalf("parse the contact %q: %v", contact.Address, err)
		}
		isOnlyRecipient := len(m.Header) == 1 && len(to) == 1 && to[0].Address == contact.Address
		if !isOnlyRecipient || !isUsableContact(contact.Address) {
			t.Errorf("the contact %q yields the header %v, want one usable recipient", contact.Address, m.Header)
		}
	})
}
