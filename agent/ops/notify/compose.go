package notify

import (
	"bytes"
	"fmt"
	"io"
	"mime"
	"mime/quotedprintable"
	"net/mail"
	"strings"
	"time"
)

// TextContentType is the content type of the body that a Composer writes.
const TextContentType = "text/plain; charset=utf-8"

// A Composer builds a mail message (RFC 5322, RFC 2045). The caller must pass values without line breaks.
type Composer struct {
	bytes.Buffer
	domain string // the sender's domain, used in message IDs
}

// NewComposer starts a message with the Date, From, To, Subject and Message-ID header fields. The id argument is the
// part of the Message-ID before the @.
func NewComposer(date time.Time, from mail.Address, to, subject, id string) *Composer {
	c := new(Composer)
	_, c.domain, _ = strings.Cut(from.Address, "@")
	c.Header("Date", date.Format(time.RFC1123Z))
	c.Header("From", from.String())
	c.Header("To", "<"+to+">")
	c.Header("Subject", mime.QEncoding.Encode("utf-8", subject))
	c.Header("Message-ID", c.messageID(id))
	return c
}

func (c *Composer) messageID(id string) string { return "<" + id + "@" + c.domain + ">" }

// Header adds a header field.
func (c *Composer) Header(name, value string) { fmt.Fprintf(c, "%s: %s\r\n", name, value) }

// Text ends the mail header, adds text as the body and returns the complete message.
func (c *Composer) Text(text string) []byte {
	c.Header("MIME-Version", "1.0")
	c.Header("Content-Type", TextContentType)
	c.Header("Content-Transfer-Encoding", "quoted-printable")
	c.WriteString("\r\n")
	WriteQuotedPrintable(c, text)
	return c.Bytes()
}

// WriteQuotedPrintable writes text in the quoted-printable encoding with CRLF line endings. It ignores errors, so w
// must write to memory.
func WriteQuotedPrintable(w io.Writer, text string) {
	q := quotedprintable.NewWriter(w)
	_, _ = q.Write([]byte(strings.ReplaceAll(text, "\n", "\r\n")))
	_ = q.Close()
}
