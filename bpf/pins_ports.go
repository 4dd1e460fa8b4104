package bpf

import (
	"encoding/json"
	"errors"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/cilium/ebpf"
)

// The agent changes the protected ports while it runs; see Shield.SetMailboxPorts and Shield.SetUnfilteredListeners.
// The next agent loads its programs before it knows these changes, and may fail before it repeats them. They are
// therefore recorded in a pinned map, and Open applies them. A start thus neither opens nor closes a port.
//
// The ports cannot be read from the earlier programs, because opening their constants requires CAP_SYS_ADMIN.

// portChangesPin is the pin of an array whose only value is a portChanges in JSON. Despite its name, it is not
// temporary.
const portChangesPin = tempPinPrefix + "ports"

// portChanges holds the port settings of the programs that do not come from the config.
type portChanges struct {
	Mailbox    []uint16   `json:"mailbox"`
	Unfiltered []listener `json:"unfiltered"`
}

// A listener is a netip.AddrPort in a form that keeps the port in JSON even if the address is the zero Addr.
type listener struct {
	Addr netip.Addr `json:"addr"`
	Port uint16     `json:"port"`
}

// inheritPorts applies the port changes of the pinned programs to the programs that b builds from now on.
func (b *generationBuilder) inheritPorts() {
	changes, err := readPortChanges(b.pins.path())

	withListeners := *b
	for _, l := range changes.Unfiltered {
		withListeners.unfiltered = append(withListeners.unfiltered, netip.AddrPortFrom(l.Addr, l.Port))
	}
	b.adoptIfValid(&withListeners)

	if b.opts.DetectMailboxPorts == nil {
		return
	}
	if err != nil {
		changes.Mailbox = b.opts.DetectMailboxPorts()
	}

	// A new config may list some of the ports in another group.
	withMailboxes := *b
	withMailboxes.opts.MailboxPorts = slices.DeleteFunc(changes.Mailbox, func(port uint16) bool {
		return slices.Contains(b.opts.MXPorts, port) || slices.Contains(b.opts.SubmissionPorts, port)
	})
	b.adoptIfValid(&withMailboxes)
}

// adoptIfValid replaces b with changed, unless the changes conflict with a new config. They must not prevent the start.
func (b *generationBuilder) adoptIfValid(changed *generationBuilder) {
	if _, err := changed.configuredSpec(); err != nil {
		b.log.Warn("cannot keep the ports of the previous filter", "err", err)
		return
	}
	*b = *changed
}

func readPortChanges(pins string) (changes portChanges, err error) {
	m, err := ebpf.LoadPinnedMap(filepath.Join(pins, portChangesPin), nil)
	if err != nil {
		return changes, err
	}
	defer m.Close()

	var text []byte
	if err := m.Lookup(uint32(0), &text); err != nil {
		return changes, err
	}
	err = json.Unmarshal(text, &changes)
	return changes, err
}

// recordPorts records the port changes of b's programs for the next agent. An error is only logged, because the
// programs work without the record.
func (b *generationBuilder) recordPorts() {
	changes := portChanges{Mailbox: b.opts.MailboxPorts}
	for _, l := range b.unfiltered {
		changes.Unfiltered = append(changes.Unfiltered, listener{l.Addr(), l.Port()})
	}

	if err := writePortChanges(b.pins.path(), changes); err != nil {
		b.log.Warn("cannot record the protected ports for the next start", "err", err)
	}
}

func writePortChanges(pins string, changes portChanges) error {
	text, err := json.Marshal(changes)
	if err != nil {
		return err
	}

	spec := &ebpf.MapSpec{Name: "ports", Type: ebpf.Array, KeySize: 4, ValueSize: uint32(len(text)), MaxEntries: 1}
	m, err := createMap(spec.Name, spec)
	if err != nil {
		return err
	}
	defer m.Close()

	path := filepath.Join(pins, portChangesPin)
	if err := errors.Join(removeIfExists(path), m.Put(uint32(0), text)); err != nil {
		return err
	}
	return m.Pin(path)
}
