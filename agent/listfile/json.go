package listfile

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/bounded"
)

// A jsonReader reads the JSON of cscli, Spamhaus, AbuseIPDB, mailcow and mxshield, and JSON of a similar form. It
// streams tokens, because decoding a file of small objects at once would use fifty times the file's size in memory.
type jsonReader struct {
	*entries
	decoder *json.Decoder
	pending bytes.Buffer // input that the decoder has read, from offset on; used to count lines
	offset  int64
	depth   int
}

// maxJSONDepth limits the nesting of JSON values, because the functions that read them are recursive.
const maxJSONDepth = 100

// readJSON adds the entries in one or more JSON values to list.
func readJSON(list *entries, in io.Reader) error {
	r := &jsonReader{entries: list}
	r.decoder = bounded.NewJSONDecoder(io.TeeReader(in, &r.pending))
	r.decoder.UseNumber()
	for {
		t, err := r.token()
		if errors.Is(err, io.EOF) {
			return nil
		}
		var unread sample
		if err == nil {
			unread, err = r.readValue(t)
		}
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		var syntax *json.SyntaxError
		switch {
		case errors.As(err, &syntax), errors.Is(err, io.ErrUnexpectedEOF):
			return fmt.Errorf("invalid JSON after byte %d: %w", r.offset, err)
		case err != nil:
			return err
		case unread.line > 0:
			r.line = unread.line
			return fmt.Errorf(`cannot tell whether %.60q is an entry; use an array of addresses, or of objects with an "ip" field`, unread.text)
		}
	}
}

func (r *jsonReader) token() (json.Token, error) {
	t, err := r.decoder.Token()
	end := r.decoder.InputOffset()
	r.line += bytes.Count(r.pending.Next(int(end-r.offset)), []byte("\n"))
	r.offset = end
	return t, err
}

// readValue adds the entries in the value that starts with token t. It returns the first address that it found in a
// place with an unknown meaning. That is an error unless the value turns out to be an attribute of an entry.
func (r *jsonReader) readValue(t json.Token) (unread sample, err error) {
	r.depth++
	if r.depth > maxJSONDepth {
		return unread, fmt.Errorf("invalid JSON after byte %d: nested more than %d levels deep", r.offset, maxJSONDepth)
	}
	defer func() { r.depth-- }()
	switch t {
	case json.Delim('['):
		return r.readArray()
	case json.Delim('{'):
		return r.readObject()
	}
	r.noteAddress(&unread, t)
	return unread, nil
}

// noteAddress records t in first if it is a string that starts with an address.
func (r *jsonReader) noteAddress(first *sample, t json.Token) {
	if text, ok := t.(string); ok {
		if word, _ := cutWord(text); looksLikeAddress(word) {
			first.setOnce(r.line, text)
		}
	}
}

// readArray reads an array of addresses or of other values. Addresses must not be mixed with other strings.
func (r *jsonReader) readArray() (unread sample, err error) {
	var other sample
	for hasAddress := false; ; {
		t, err := r.token()
		if err != nil {
			return unread, err
		}
		if t == json.Delim(']') {
			if hasAddress {
				unread.setOnce(other.line, other.text)
			}
			return unread, nil
		}
		if text, _ := t.(string); text != "" {
			if _, err := parseAddress(text); err == nil {
				if err := r.add(text, noAction); err != nil {
					return unread, err
				}
				hasAddress = true
				continue
			}
			other.setOnce(r.line, text)
		}
		inner, err := r.readValue(t)
		if err != nil {
			return unread, err
		}
		unread.setOnce(inner.line, inner.text)
	}
}

// jsonObject holds the fields of an object that determine its entries.
type jsonObject struct {
	addresses     []sample
	extent        sample // a prefix length or netmask in a field of its own
	action        action
	ownAction     action // from fields that mean something else in a container, such as "status": "ok" or "expired": 1
	unknownAction sample
	unread        sample // see readValue
	blacklist     sample // an address in mailcow's "blacklist", which its "perm_bans" repeats

	scope, decisionType                              string // fields of a CrowdSec decision
	hasValue, hasDuration, hasDecisions, hasPermBans bool
}

// readObject reads an object, which is either an entry or a container of entries.
func (r *jsonReader) readObject() (unread sample, err error) {
	var o jsonObject
	start := r.len()
	for {
		t, err := r.token()
		if err != nil {
			return unread, err
		}
		if t == json.Delim('}') {
			break
		}
		r.noteAddress(&o.unread, t)
		key, _ := t.(string)
		if err := r.readField(&o, strings.ToLower(key)); err != nil {
			return unread, err
		}
	}
	if o.hasDuration && o.decisionType != "" && !strings.EqualFold(o.decisionType, "ban") { // captchas and custom decisions
		o.action = inactive
	}
	switch {
	case len(o.addresses) == 0:
	case r.len() == start:
		if err := r.addObject(&o); err != nil {
			return unread, err
		}
	case !o.hasDecisions:
		r.line = o.addresses[0].line
		return unread, fmt.Errorf("ambiguous entry: it has both %.50q and a list of addresses", o.addresses[0].text)
	}
	if o.unknownAction.line > 0 && r.len() > start {
		r.line = o.unknownAction.line
		return unread, fmt.Errorf("unknown action %.40q", o.unknownAction.text)
	}
	r.apply(start, r.len(), o.action)
	if len(o.addresses) > 0 || o.hasDecisions {
		return unread, nil
	}
	if !o.hasPermBans {
		o.unread.setOnce(o.blacklist.line, o.blacklist.text)
	}
	return o.unread, nil
}

// readField reads the value of the field with the given lower-case key.
func (r *jsonReader) readField(o *jsonObject, key string) error {
	t, err := r.token()
	if err != nil {
		return err
	}
	o.hasDecisions = o.hasDecisions || key == "decisions"
	o.hasDuration = o.hasDuration || key == "duration"
	o.hasPermBans = o.hasPermBans || key == "perm_bans"
	switch t := t.(type) {
	case string:
		return r.readString(o, key, t)
	case bool:
		o.action = r.combine(o.action, actionOfFlag(key, strconv.FormatBool(t)))
	case json.Number:
		o.ownAction = r.combine(o.ownAction, actionOfFlag(key, t.String()))
		if isExtentName(key) {
			o.extent.setOnce(r.line, t.String())
		}
	case json.Delim:
		if t == '{' || key == "meta" { // CrowdSec's "meta" has pairs of "key" and "value" that describe the attack
			unread, err := r.skipValue()
			if key != "meta" {
				o.unread.setOnce(unread.line, unread.text)
			}
			return err
		}
		start := r.len()
		unread, err := r.readValue(t)
		if r.len() > start {
			r.apply(start, r.len(), actionOfName(key))
		}
		if key == "decisions" && unread.line > 0 && err == nil {
			err = fmt.Errorf("cannot tell whether %.60q is an entry", unread.text)
		}
		o.unread.setOnce(unread.line, unread.text)
		return err
	}
	return nil
}

// readString handles a field whose value is a string.
func (r *jsonReader) readString(o *jsonObject, key, text string) error {
	switch {
	case text == "", isRemarkName(key):
	case isExtentName(key) && (!isAddressName(key) || isNumber(text)):
		o.extent.setOnce(r.line, text)
	case (key == "network" || key == "address") && !looksLikeAddress(text): // the name of a network, or a postal address
	case isAddressName(key):
		o.addresses = append(o.addresses, sample{r.line, text})
		o.hasValue = o.hasValue || key == "value"
	case key == "scope":
		o.scope = text
	case key == "blacklist":
		r.noteAddress(&o.blacklist, text)
	case key == "whitelist": // mailcow has one address or host name per line
		for word := range strings.FieldsSeq(text) {
			if err := r.add(word, permit); err != nil && r.wanted == permit {
				return err
			}
		}
	case isActionName(key):
		l := parseLabel(text)
		o.action = r.combine(o.action, l.action)
		if l.certainty == remark {
			o.unknownAction.setOnce(r.line, text)
		}
	case key == "type":
		o.decisionType = text
		fallthrough
	case key == "kind", key == "list":
		o.action = r.combine(o.action, actionOfWord(text))
	case key == "status", key == "state":
		o.ownAction = r.combine(o.ownAction, actionOfWord(text))
	default:
		o.ownAction = r.combine(o.ownAction, actionOfFlag(key, text))
		r.noteAddress(&o.unread, text)
	}
	return nil
}

// addObject adds the entry that an object describes.
func (r *jsonReader) addObject(o *jsonObject) error {
	if o.hasValue && o.scope != "" && !strings.EqualFold(o.scope, "ip") && !strings.EqualFold(o.scope, "range") {
		return r.addPrefix(netip.Prefix{}, entry{action: inactive}) // CrowdSec also has decisions for countries and users
	}
	// mailcow repeats the first address of "network" in "ip".
	entry := slices.MaxFunc(o.addresses, func(a, b sample) int { return cmp.Compare(len(a.text), len(b.text)) })
	end := r.line
	r.line = entry.line
	first, _, _ := strings.Cut(entry.text, "/")
	for _, a := range o.addresses {
		if a.text != entry.text && a.text != first {
			return fmt.Errorf("ambiguous entry: it has both %.50q and %.50q", a.text, entry.text)
		}
	}
	start := r.len()
	if err := r.add(entry.text, o.ownAction); err != nil {
		return err
	}
	if o.extent.line > 0 && !repeatsExtent(r.at(start).prefix(), o.extent.text) {
		return fmt.Errorf("ambiguous entry: %.40q may be the extent of %.50q; write networks in CIDR notation", o.extent.text, entry.text)
	}
	r.line = end
	return nil
}

// skipValue discards tokens up to the end of the current object or array. It returns the first address among them.
func (r *jsonReader) skipValue() (unread sample, err error) {
	for depth := 1; depth > 0; {
		t, err := r.token()
		if err != nil {
			return unread, err
		}
		switch t {
		case json.Delim('{'), json.Delim('['):
			depth++
		case json.Delim('}'), json.Delim(']'):
			depth--
		}
		r.noteAddress(&unread, t)
	}
	return unread, nil
}
