package responder

import (
	"bufio"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"time"
)

const (
	maxLine     = 2048 // bytes of a command; RFC 5321 has 512, and extensions add to that
	maxCommands = 300  // a message to 100 recipients takes a third of them
	maxMistakes = 10
)

// Patience is how long a client may take. Its own timeouts are minutes (RFC 5321 4.5.3.2), but an honest server answers at once.
type Patience struct {
	Step  time.Duration // for each command, and for reading each answer
	Total time.Duration // for the conversation
}

// host is what all conversations have in common.
type host struct {
	name     string
	tls      *tls.Config // nil: STARTTLS is not offered
	patience Patience
}

// conversation is one client's.
type conversation struct {
	*host
	conn     net.Conn
	in       *bufio.Reader
	out      *bufio.Writer
	end      time.Time
	refusal  func() Refusal
	isTLS    bool
	greeted  bool
	sender   bool // MAIL came
	told     bool // a recipient was refused
	mistakes int
}

var (
	errOver  = errors.New("the conversation is over")
	errLimit = errors.New("the client sends too much")
)

// converse speaks with a client until one side has enough. It asks refusal for each recipient. told says whether the client has
// heard one. The caller closes conn.
func (h *host) converse(conn net.Conn, refusal func() Refusal) (told bool, err error) {
	c := &conversation{host: h, end: time.Now().Add(h.patience.Total), refusal: refusal}
	c.use(conn)
	err = c.run()
	if errors.Is(err, errOver) {
		err = nil
	}
	return c.told, err
}

func (c *conversation) use(conn net.Conn) {
	c.conn, c.in, c.out = conn, bufio.NewReaderSize(conn, maxLine), bufio.NewWriterSize(conn, maxLine)
}

func (c *conversation) run() error {
	if err := c.say("220 " + c.name + " ESMTP"); err != nil {
		return err
	}
	for range maxCommands {
		line, err := c.read()
		if err != nil {
			return err
		}
		if err := c.obey(line); err != nil {
			return err
		}
		if c.mistakes > maxMistakes {
			break
		}
	}
	return errors.Join(c.say("421 4.7.0 Too many commands"), c.flush(), errLimit)
}

// read returns a command without its end. Answers are sent before it waits, so that pipelined commands get theirs together.
func (c *conversation) read() (string, error) {
	if c.in.Buffered() == 0 {
		if err := c.flush(); err != nil {
			return "", err
		}
	}
	if err := c.hurry(); err != nil {
		return "", err
	}
	line, err := c.in.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return "", errors.Join(c.say("500 5.5.2 Line too long"), c.flush(), errLimit)
	}
	return strings.TrimRight(string(line), "\r\n"), err
}

// hurry sets how long the next step may take.
func (c *conversation) hurry() error {
	step := time.Now().Add(c.patience.Step)
	if c.end.Before(step) {
		step = c.end
	}
	return c.conn.SetDeadline(step)
}

func (c *conversation) flush() error {
	if err := c.hurry(); err != nil {
		return err
	}
	return c.out.Flush()
}

// say queues the lines of an answer.
func (c *conversation) say(lines ...string) error {
	for _, l := range lines {
		if _, err := c.out.WriteString(l + "\r\n"); err != nil {
			return err
		}
	}
	return nil
}

// obey answers a command. Its arguments are never looked at.
func (c *conversation) obey(line string) error {
	verb, _, _ := strings.Cut(line, " ")
	switch strings.ToUpper(verb) {
	case "EHLO":
		c.greeted, c.sender = true, false
		return c.say(c.extensions()...)
	case "HELO":
		c.greeted, c.sender = true, false
		return c.say("250 " + c.name)
	case "STARTTLS":
		return c.startTLS()
	case "MAIL":
		if !c.greeted {
			return c.mistake("503 5.5.1 Say EHLO first")
		}
		c.sender = true
		return c.say("250 2.1.0 Ok")
	case "RCPT":
		if !c.sender {
			return c.mistake("503 5.5.1 Say MAIL first")
		}
		return c.refuse()
	case "DATA":
		if !c.sender {
			return c.mistake("503 5.5.1 Say MAIL first")
		}
		return c.refuse() // 450 and 550 are allowed here (RFC 5321 4.3.2), and 554 might make a bounce of a 450
	case "RSET":
		c.sender = false
		return c.say("250 2.0.0 Ok")
	case "NOOP":
		return c.say("250 2.0.0 Ok")
	case "QUIT":
		return errors.Join(c.say("221 2.0.0 Bye"), c.flush(), errOver)
	}
	return c.mistake("502 5.5.1 Not known here")
}

func (c *conversation) mistake(answer string) error {
	c.mistakes++
	return c.say(answer)
}

func (c *conversation) refuse() error {
	r := c.refusal()
	if err := errors.Join(c.say(r.lines()...), c.flush()); err != nil {
		return err
	}
	if r.Over {
		return errOver
	}
	c.told = true
	return nil
}

// extensions is the answer to EHLO. A sender returns a message at once that needs an extension which the server lacks. So what messages
// may need is offered, although none is taken.
func (c *conversation) extensions() []string {
	list := []string{"250-" + c.name, "250-PIPELINING", "250-8BITMIME", "250-SMTPUTF8"}
	if c.tls != nil && !c.isTLS {
		list = append(list, "250-STARTTLS")
	}
	return append(list, "250 ENHANCEDSTATUSCODES")
}

func (c *conversation) startTLS() error {
	if c.tls == nil || c.isTLS {
		return c.mistake("503 5.5.1 Not now")
	}
	if c.in.Buffered() > 0 { // somebody in between has put it there (RFC 3207 6)
		return errors.Join(c.say("501 5.5.4 STARTTLS is the last command of a group"), c.flush(), errLimit)
	}
	if err := errors.Join(c.say("220 2.0.0 Go ahead"), c.flush(), c.hurry()); err != nil {
		return err
	}
	conn := tls.Server(c.conn, c.tls)
	if err := conn.Handshake(); err != nil {
		return err
	}
	c.use(conn)
	c.isTLS, c.greeted, c.sender = true, false, false
	return nil
}
