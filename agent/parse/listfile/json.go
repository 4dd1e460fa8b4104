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
	"time"

	"github.com/mxshield/mxshield/agent/lib/bounded"
)

// A jsonReader reads the JSON of cscli, Spamhaus, AbuseIPDB, mailcow and mxshield, and JSON of a similar form. It
// streams tokens, because decoding a file of small objects at once would use fifty times the file's size in memory.
//
// It knows no schemas, only the usual names of fields. An object with an address field is an entry, and any other
// object is a container, whose arrays are searched for entries:
//
//	["192.0.2.7", "192.0.2.8"]                       two entries
//	{"ip": "192.0.2.7", "action": "allow"}           an entry with an action
//	{"data": [{"ipAddress": "192.0.2.7"}]}           a container with one entry
//	{"ip": "192.0.2.7", "reporter": "198.51.100.1"}  one entry; the second address is only an attribute
//	{"host": "192.0.2.7"}                            an error
//
// An address in a place with an unknown meaning is called a stray. The functions that read a value return its first
// stray. An entry discards it as an attribute. If a stray reaches the top level, it may be an entry that was missed,
// and so the list is rejected.
type jsonReader struct {
	*entries
	decoder *json.Decoder

	pending bytes.Buffer // input that the decoder has read, from offset on; used to count lines
	offset  int64
	depth   int // nesting of the value being read
}

// maxJSONDepth limits the nesting of JSON values, because the functions that read them are recursive.
const maxJSONDepth = 100

// readJSON adds the entries in one or more JSON values to list.
func readJSON(list *entries, in io.Reader) error {
	r := &jsonReader{entries: list}
	r.decoder = bounded.NewJSONDecoder(io.TeeReader(in, &r.pending))
	r.decoder.UseNumber()

	for {
		token, err := r.token()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return r.wrapSyntaxError(err)
		}

		stray, err := r.readValue(token)
		if err != nil {
			return r.wrapSyntaxError(err)
		}
		if stray.isSet() {
			r.line = stray.line
			return fmt.Errorf("cannot tell whether %.60q is an entry; "+
				`use an array of addresses, or of objects with an "ip" field`, stray.text)
		}
	}
}

// wrapSyntaxError adds the position to an error that means malformed or truncated JSON, and returns others unchanged.
func (r *jsonReader) wrapSyntaxError(err error) error {
	if errors.Is(err, io.EOF) { // the input ends inside a value
		err = io.ErrUnexpectedEOF
	}

	var syntax *json.SyntaxError
	if errors.As(err, &syntax) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("invalid JSON after byte %d: %w", r.offset, err)
	}
	return err
}

// token returns the next token, and advances r.line to its end.
func (r *jsonReader) token() (json.Token, error) {
	t, err := r.decoder.Token()
	end := r.decoder.InputOffset()
	consumed := r.pending.Next(int(end - r.offset))
	r.line += bytes.Count(consumed, []byte("\n"))
	r.offset = end
	return t, err
}

// readValue adds the entries in the value that starts with token t, and returns its first stray.
func (r *jsonReader) readValue(t json.Token) (stray sample, err error) {
	r.depth++
	if r.depth > maxJSONDepth {
		return stray, fmt.Errorf("invalid JSON after byte %d: nested more than %d levels deep", r.offset, maxJSONDepth)
	}
	defer func() { r.depth-- }()

	switch t {
	case json.Delim('['):
		return r.readArray()
	case json.Delim('{'):
		return r.readObject()
	}
	r.noteAddress(&stray, t)
	return stray, nil
}

// noteAddress records t in first if it is a string that starts with an address.
func (r *jsonReader) noteAddress(first *sample, t json.Token) {
	if text, ok := t.(string); ok {
		if word, _ := cutWord(text); looksLikeAddress(word) {
			first.setOnce(sample{r.line, text})
		}
	}
}

// readArray reads an array of addresses or of other values. Addresses must not be mixed with other strings.
func (r *jsonReader) readArray() (stray sample, err error) {
	var nonAddress sample // the first string that is not an address
	hasAddress := false
	for {
		token, err := r.token()
		if err != nil {
			return stray, err
		}
		if token == json.Delim(']') {
			if hasAddress { // a string among addresses may be a mistyped entry
				stray.setOnce(nonAddress)
			}
			return stray, nil
		}

		if text, _ := token.(string); text != "" {
			if _, parseErr := parseAddress(text); parseErr == nil {
				if err := r.add(text, noAction); err != nil {
					return stray, err
				}
				hasAddress = true
				continue
			}
			nonAddress.setOnce(sample{r.line, text})
		}

		nestedStray, err := r.readValue(token)
		if err != nil {
			return stray, err
		}
		stray.setOnce(nestedStray)
	}
}

// jsonObject holds the fields of an object that determine its entries.
type jsonObject struct {
	addresses []sample // values of fields such as "ip" and "cidr"
	extent    sample   // a prefix length or netmask in a field of its own

	action        action // applies to the object's own entry and to all entries nested in it
	unknownAction sample // a field such as "action" whose value is not an action

	// ownAction applies only if the object is an entry. It comes from fields that mean something else in a container,
	// such as "status": "ok" or "expired": 1.
	ownAction action

	stray     sample // the first address in a field with an unknown meaning
	blacklist sample // an address in mailcow's "blacklist", which its "perm_bans" repeats

	scope, decisionType, duration string // fields of a CrowdSec decision

	// These fields tell which keys the object has.
	hasValue, hasDuration, hasDecisions, hasPermBans bool
}

// readObject reads an object, which is either an entry or a container of entries.
func (r *jsonReader) readObject() (stray sample, err error) {
	var object jsonObject
	start := r.count
	for {
		token, err := r.token()
		if err != nil {
			return stray, err
		}
		if token == json.Delim('}') {
			break
		}

		r.noteAddress(&object.stray, token)
		key, _ := token.(string)
		if err := r.readField(&object, strings.ToLower(key)); err != nil {
			return stray, err
		}
	}

	if err := r.finishObject(&object, start); err != nil {
		return stray, err
	}

	// Other addresses in an entry are its attributes. In a container, they may be entries that were missed.
	if len(object.addresses) > 0 || object.hasDecisions {
		return sample{}, nil
	}
	if !object.hasPermBans {
		object.stray.setOnce(object.blacklist)
	}
	return object.stray, nil
}

// finishObject adds the object's own entry, if it is one, and applies its action. The entries from index start on are
// those nested in the object.
func (r *jsonReader) finishObject(object *jsonObject, start int) error {
	// CrowdSec calls its entries decisions.
	isDecision := object.hasDuration && object.decisionType != ""
	isBan := strings.EqualFold(object.decisionType, "ban") // not a captcha or a custom decision
	// cscli also lists the expired and deleted decisions of an alert that has another in force.
	remaining, err := time.ParseDuration(object.duration)
	hasEnded := err == nil && remaining <= 0
	if isDecision && (!isBan || hasEnded) {
		object.action = inactive
	}

	// CrowdSec stores a network as it was typed, and ignores its host bits.
	for i, address := range object.addresses {
		if network, err := netip.ParsePrefix(address.text); isDecision && err == nil {
			object.addresses[i].text = network.Masked().String()
		}
	}

	hasAddress := len(object.addresses) > 0
	hasNestedEntries := r.count > start
	if hasAddress && hasNestedEntries && !object.hasDecisions { // only a CrowdSec alert may have both
		address := object.addresses[0]
		r.line = address.line
		return fmt.Errorf("ambiguous entry: it has both %.50q and a list of addresses", address.text)
	}
	if hasAddress && !hasNestedEntries {
		if err := r.addObject(object); err != nil {
			return err
		}
	}

	if object.unknownAction.isSet() && r.count > start {
		r.line = object.unknownAction.line
		return fmt.Errorf("unknown action %.40q", object.unknownAction.text)
	}
	r.apply(start, r.count, object.action)
	return nil
}

// readField reads the value of the field with the given lower-case key.
func (r *jsonReader) readField(object *jsonObject, key string) error {
	token, err := r.token()
	if err != nil {
		return err
	}

	switch key {
	case "decisions":
		object.hasDecisions = true
	case "duration":
		object.hasDuration = true
		object.duration, _ = token.(string)
	case "perm_bans":
		object.hasPermBans = true
	}

	switch token := token.(type) {
	case string:
		return r.readString(object, key, token)
	case bool:
		object.action = r.combine(object.action, actionOfFlag(key, strconv.FormatBool(token)))
	case json.Number:
		object.ownAction = r.combine(object.ownAction, actionOfFlag(key, token.String()))
		if isExtentName(key) {
			object.extent.setOnce(sample{r.line, token.String()})
		}
	case json.Delim:
		return r.readNested(object, key, token)
	}
	return nil
}

// readNested handles a field whose value is an array or an object, after its opening delimiter. Only an array can hold
// entries. Its key may give them an action, as "whitelist" does.
func (r *jsonReader) readNested(object *jsonObject, key string, open json.Delim) error {
	if key == "meta" { // CrowdSec's "meta" has pairs of "key" and "value" that describe the attack
		_, err := r.skipValue()
		return err
	}
	if open == '{' {
		stray, err := r.skipValue()
		object.stray.setOnce(stray)
		return err
	}

	start := r.count
	stray, err := r.readValue(open)
	if err != nil {
		return err
	}
	if key == "decisions" && stray.isSet() {
		return fmt.Errorf("cannot tell whether %.60q is an entry", stray.text)
	}

	if r.count > start {
		r.apply(start, r.count, actionOfName(key))
	}
	object.stray.setOnce(stray)
	return nil
}

// readString handles a field whose value is a string.
func (r *jsonReader) readString(object *jsonObject, key, text string) error {
	switch {
	case text == "", isRemarkName(key):
		// The field says nothing about the entry.
	case isExtentName(key) && (!isAddressName(key) || isNumber(text)):
		// Keys such as "cidr" and "prefix" hold either a whole network or only its length.
		object.extent.setOnce(sample{r.line, text})
	case (key == "network" || key == "address") && !looksLikeAddress(text):
		// This is the name of a network, or a postal address.
	case isAddressName(key):
		object.addresses = append(object.addresses, sample{r.line, text})
		object.hasValue = object.hasValue || key == "value"

	case key == "scope":
		object.scope = text
	case key == "blacklist":
		r.noteAddress(&object.blacklist, text)
	case key == "whitelist": // mailcow has one address or host name per line
		for word := range strings.FieldsSeq(text) {
			// A word that cannot be added, such as a host name, is an error only if the caller wants the allowlist.
			if err := r.add(word, permit); err != nil && r.wanted == permit {
				return err
			}
		}

	case isActionName(key):
		l := parseLabel(text)
		object.action = r.combine(object.action, l.action)
		if l.certainty == remark {
			object.unknownAction.setOnce(sample{r.line, text})
		}
	case key == "type":
		object.decisionType = text
		fallthrough
	case key == "kind", key == "list":
		object.action = r.combine(object.action, actionOfWord(text))
	case key == "status", key == "state":
		object.ownAction = r.combine(object.ownAction, actionOfWord(text))
	default:
		object.ownAction = r.combine(object.ownAction, actionOfFlag(key, text))
		r.noteAddress(&object.stray, text)
	}
	return nil
}

// addObject adds the entry that an object describes.
func (r *jsonReader) addObject(object *jsonObject) error {
	hasAddressScope := slices.Contains([]string{"", "ip", "range"}, strings.ToLower(object.scope))
	if object.hasValue && !hasAddressScope { // CrowdSec also has decisions for countries and users
		return r.addPrefix(netip.Prefix{}, entry{action: inactive})
	}

	// An object may have several address fields, but they must agree. For example, mailcow has both
	// "network": "192.0.2.0/24" and "ip": "192.0.2.0". The longest text is then the entry.
	longest := slices.MaxFunc(object.addresses, func(a, b sample) int { return cmp.Compare(len(a.text), len(b.text)) })
	endLine := r.line
	r.line = longest.line // the entry and any error refer to the line of the address
	baseAddress, _, _ := strings.Cut(longest.text, "/")
	for _, address := range object.addresses {
		if address.text != longest.text && address.text != baseAddress {
			return fmt.Errorf("ambiguous entry: it has both %.50q and %.50q", address.text, longest.text)
		}
	}

	start := r.count
	if err := r.add(longest.text, object.ownAction); err != nil {
		return err
	}
	if object.extent.isSet() && !repeatsExtent(r.at(start).prefix(), object.extent.text) {
		return fmt.Errorf("ambiguous entry: %.40q may be the extent of %.50q; write networks in CIDR notation",
			object.extent.text, longest.text)
	}

	r.line = endLine
	return nil
}

// skipValue discards tokens up to the end of the current object or array. It returns the first address among them.
func (r *jsonReader) skipValue() (stray sample, err error) {
	for depth := 1; depth > 0; {
		t, err := r.token()
		if err != nil {
			return stray, err
		}

		switch t {
		case json.Delim('{'), json.Delim('['):
			depth++
		case json.Delim('}'), json.Delim(']'):
			depth--
		}
		r.noteAddress(&stray, t)
	}
	return stray, nil
}
