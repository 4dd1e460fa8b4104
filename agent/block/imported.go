package block

import (
	"cmp"
	"net/netip"
	"time"
)

// An imported block is a manual block that was copied from another host. It is not a decision of this host's operator,
// so it does not override a DNS-based allowlist entry, and a later import may end it.
//
// The automatic blocks of an export stay automatic; see restore.go.
//
// The mark of an imported block is the hit count, which is 0 in other manual blocks. It is stored and replicated.

// MarkImported marks the manual block e as imported. It does not change other kinds of entries.
func (e *Entry) MarkImported() {
	if e.Kind == Block {
		e.Hits = 1
	}
}

// IsImported reports whether e is an imported block.
func (e *Entry) IsImported() bool { return new(newRecord(e)).isImported() }

func (rec *record) isImported() bool {
	return rec.kind == Block && rec.cause == Manual && rec.hits != 0
}

// ImportConflict returns an allowlist entry that covers p and is from the config or DNS-based, or nil if there is none.
// A scope of zero stands for all ports.
//
// A DNS-based entry inside p still applies after the import. It is a conflict only if an operator has blocked p on this
// node, because that block overrides the entry and the import would extend it.
func (t *Table) ImportConflict(p netip.Prefix, scope Scope) *Never {
	rules := t.neverRules()
	conflicts := func(rule *Never) bool { return rule.Config || rule.keepsOpen(cmp.Or(scope, ScopeAll)) }
	if rule := rules.findInEitherForm(newPrefixKey(p), conflicts); rule != nil {
		return new(*rule)
	}

	if !t.hasOperatorBlock(p, time.Now()) {
		return nil
	}
	for _, i := range rules.index.Subnets(p) {
		if rule := rules.rules[i]; rule.Sender && conflicts(&rule) {
			return &rule
		}
	}
	return nil
}

// hasOperatorBlock reports whether this node has an active manual block of exactly p that is not imported.
func (t *Table) hasOperatorBlock(p netip.Prefix, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	id, ok := t.decider.findActiveBlock(newPrefixKey(p), recordRole{origin: selfID, kind: Block}, ceilUnix32(now))
	return ok && !t.records.at(id).isImported()
}

// keepsOpen reports whether n is a DNS-based allowlist entry for any of the ports in scope.
func (n *Never) keepsOpen(scope Scope) bool {
	return n.Sender && (n.Ports == allPorts || n.Ports&scope != 0)
}

// isExemptFromImport reports whether rec is an imported block from which a DNS-based allowlist entry exempts k. The
// node that imports a block does not know such entries of its peers.
func (d *decider) isExemptFromImport(k prefixKey, rec *record) bool {
	exempts := func(rule *Never) bool { return rule.keepsOpen(rec.scope) }
	return rec.isImported() && d.neverBlock.findInEitherForm(k, exempts) != nil
}
