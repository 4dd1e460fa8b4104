package listfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// addressKeys are the JSON keys that hold addresses in the output of cscli, Spamhaus, AbuseIPDB and mxshield.
var addressKeys = []string{"value", "cidr", "ipAddress", "prefix", "ip"}

// readJSON reads one or more JSON values. It streams tokens, because decoding a file of small objects at once would use
// fifty times the file's size in memory.
func (l *List) readJSON(r io.Reader) error {
	d := json.NewDecoder(r)
	for {
		t, err := d.Token()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = l.readValue(d, t)
		}
		var syntax *json.SyntaxError
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		if errors.As(err, &syntax) || errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("invalid JSON after byte %d: %w", d.InputOffset(), err)
		}
		if err != nil {
			return err
		}
	}
}

// maxJSONDepth limits the nesting of JSON values, because the functions that read them are recursive.
const maxJSONDepth = 100

// readValue collects the addresses in the JSON value that starts with token t.
func (l *List) readValue(d *json.Decoder, t json.Token) error {
	if l.jsonDepth++; l.jsonDepth > maxJSONDepth {
		return fmt.Errorf("invalid JSON after byte %d: nested more than %d levels deep", d.InputOffset(), maxJSONDepth)
	}
	defer func() { l.jsonDepth-- }()
	switch t {
	case json.Delim('['):
		return l.readArray(d)
	case json.Delim('{'):
		return l.readObject(d)
	}
	return nil
}

// readArray reads a JSON array. It adds the strings that are addresses and ignores other strings.
func (l *List) readArray(d *json.Decoder) error {
	for {
		t, err := d.Token()
		if err != nil || t == json.Delim(']') {
			return err
		}
		if text, ok := t.(string); ok {
			_ = l.add(text)
		} else if err := l.readValue(d, t); err != nil {
			return err
		}
	}
}

// readObject reads a JSON object. A string under one of addressKeys must be a valid address.
func (l *List) readObject(d *json.Decoder) error {
	var found []string
	var kind, scope string
	simulated, hasDecisions, hasDuration := false, false, false
	for {
		t, err := d.Token()
		if err != nil {
			return err
		}
		if t == json.Delim('}') {
			break
		}
		key, _ := t.(string)
		if t, err = d.Token(); err != nil {
			return err
		}
		switch text, _ := t.(string); {
		case t == json.Delim('{'): // CrowdSec's "source" object repeats the address.
			if err := skipObject(d); err != nil {
				return err
			}
			continue
		case text == "" && t != true:
		case slices.Contains(addressKeys, key):
			found = append(found, text)
		case key == "scope":
			scope = text
		case key == "type":
			kind = text
		case key == "simulated":
			simulated = t == true
		}
		hasDecisions, hasDuration = hasDecisions || key == "decisions", hasDuration || key == "duration"
		if err := l.readValue(d, t); err != nil {
			return err
		}
	}
	switch {
	case scope != "" && !hasDecisions && !strings.EqualFold(scope, "ip") && !strings.EqualFold(scope, "range"):
		return nil // CrowdSec also has decisions for countries and users.
	// Simulated decisions and decisions other than bans, such as captchas, are not blocks.
	case simulated, hasDuration && kind != "" && !strings.EqualFold(kind, "ban"):
		l.Spared += len(found)
		return nil
	}
	return l.addAll(found)
}

// skipObject discards tokens up to the end of the current JSON object.
func skipObject(d *json.Decoder) error {
	for depth := 1; depth > 0; {
		t, err := d.Token()
		if err != nil {
			return err
		}
		switch t {
		case json.Delim('{'), json.Delim('['):
			depth++
		case json.Delim('}'), json.Delim(']'):
			depth--
		}
	}
	return nil
}
