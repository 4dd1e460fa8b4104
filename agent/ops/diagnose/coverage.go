package diagnose

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
)

// This file extends the answer about the subject of a pasted text to all its identities:
//
//   - Every block is reported, on whichever node it is.
//   - A block of a sending server makes the result ResultBlocked.
//   - A block that may be unrelated, a limit or a failed lookup turns a denial into ResultUnclear.

// maxOtherBlocks limits the blocks that are listed beside those of the subject. Further ones are only counted.
const maxOtherBlocks = 20

// coverWholeText completes the answer to a pasted text with the findings about all its identities.
func (inq *inquiry) coverWholeText() {
	answer := &inq.answer
	certain, doubtful := inq.unreportedBlocks()
	isSubjectBlocked := answer.Result == control.ResultBlocked ||
		slices.ContainsFunc(answer.Senders, func(s control.AskSender) bool { return s.BlockedOn != nil })

	inq.listBlocks(certain)
	if len(certain) > 0 {
		inq.explainSenders()
	}
	inq.listBlocks(doubtful) // without an explanation, so that no unblock is offered
	for _, node := range inq.text.nodes {
		if len(node.Blocks) > 0 {
			answer.Nodes = mergeReport(answer.Nodes, node)
		}
	}

	switch {
	case isSubjectBlocked || len(certain) > 0:
		if !isSubjectBlocked {
			answer.Words = inq.describeBlocks(certain, "") + " " + answer.Words
		} else if len(certain) > 0 {
			answer.Words += " " + inq.describeBlocks(certain, "also ")
		}
		answer.Result = control.ResultBlocked
		if len(doubtful) > 0 {
			answer.Words += " " + inq.describeDoubts(doubtful)
		}
	case len(doubtful) > 0:
		inq.withdrawDenial(inq.describeDoubts(doubtful) + " " + askForServer)
	default:
		inq.reportGapOrCoverage()
	}
}

// unreportedBlocks returns the distinct blocks that the answer about the subject does not report.
func (inq *inquiry) unreportedBlocks() (certain, doubtful []foundBlock) {
	isReported := map[string]bool{}
	for _, s := range inq.answer.Senders {
		isReported[s.Prefix.String()] = (s.Blocked || s.BlockedOn != nil) && !inq.isForger(s)
	}

	for _, b := range inq.text.blocks {
		key := b.sender.Prefix.String()
		switch {
		case isReported[key]:
		case b.isCertain:
			certain = append(certain, b)
		default:
			doubtful = append(doubtful, b)
		}
		isReported[key] = true
	}
	return certain, doubtful
}

// listBlocks adds blocks to the senders of the answer, after the blocked senders that it has already.
func (inq *inquiry) listBlocks(blocks []foundBlock) {
	answer := &inq.answer
	var added []control.AskSender
	for _, b := range blocks[:min(len(blocks), maxOtherBlocks)] {
		if i := inq.senderIndex(b.sender.Prefix); i >= 0 {
			answer.Senders = slices.Delete(answer.Senders, i, i+1)
		}
		b.sender.Undo = "mxshieldctl unblock " + control.ShortPrefix(b.sender.Prefix)
		added = append(added, b.sender)
	}

	end := 0
	for end < len(answer.Senders) && answer.Senders[end].Blocked {
		end++
	}
	answer.Senders = slices.Insert(answer.Senders, end, added...)

	answer.More += len(blocks) - len(added) + max(0, len(answer.Senders)-maxSenders)
	answer.Senders = answer.Senders[:min(len(answer.Senders), maxSenders)]
}

// describeBlocks returns a sentence about the first block, and one that names the others. adverb is "" or "also ".
func (inq *inquiry) describeBlocks(blocks []foundBlock, adverb string) string {
	first := blocks[0]
	relation := "which appears in the text"
	switch {
	case first.sender.Claimed():
		relation = "which has used the domain " + first.of.name
	case first.of.name != "":
		relation = "which the DNS lists for " + first.of.name
	case first.of.prefix != first.sender.Prefix:
		relation = "which lies in a network or range in the text"
	}

	state := "is " + adverb + "BLOCKED"
	if peers := first.sender.BlockedOn; peers != nil {
		state += " on " + control.SummarizeNames(peers)
	} else if inq.PassReason != "" {
		state = "would " + adverb + "be BLOCKED"
	}
	text := fmt.Sprintf("%s, %s, %s.", control.ShortPrefix(first.sender.Prefix), relation, state)

	var others []string
	for _, b := range blocks[1:] {
		others = append(others, control.ShortPrefix(b.sender.Prefix))
	}
	if len(others) > 0 {
		text += " There is also a block of " + control.SummarizeNames(others) + "."
	}
	return text
}

// describeDoubts is like describeBlocks, for blocks that may be unrelated to the mail.
func (inq *inquiry) describeDoubts(blocks []foundBlock) string {
	if len(blocks) > 1 {
		return inq.describeBlocks(blocks, "") + " The text does not show that any of them sends the mail in question."
	}
	return inq.describeBlocks(blocks, "") + " The text does not show that it sends the mail in question."
}

// withdrawDenial adds a caveat to the summary. If the result denies a block, it becomes ResultUnclear, and the summary
// begins with the caveat.
func (inq *inquiry) withdrawDenial(caveat string) {
	if inq.answer.Result == control.ResultRefused {
		inq.answer.Words += " " + caveat
		return
	}
	inq.conclude(control.ResultUnclear, caveat+" "+inq.answer.Words)
}

// reportGapOrCoverage completes an answer that has found no block. It states what was not checked, or else which other
// senders were.
func (inq *inquiry) reportGapOrCoverage() {
	answer := &inq.answer
	if gaps := inq.text.gaps; len(gaps) > 0 {
		g := slices.MinFunc(gaps, func(a, b gap) int { return cmp.Compare(a.role, b.role) })

		// A result that the text itself proves does not depend on identities that may be unrelated.
		switch {
		case answer.Result == control.ResultUnclear || answer.Result == control.ResultRefused:
			inq.addNote("A block may have been missed, because %s. %s", g.reason, g.advice)
		case answer.Result == control.ResultFree || g.role == roleSender:
			inq.withdrawDenial("It is unclear whether the sender is blocked, because " + g.reason + ". " + g.advice)
		}
		return
	}

	var others []string
	for _, id := range inq.text.identities {
		isChecked := id.role == roleSender && len(id.servers) > 0
		isListed := func(s Sender) bool { return inq.senderIndex(s.Prefix) >= 0 }
		if isChecked && id.String() != answer.About && !slices.ContainsFunc(id.servers, isListed) {
			others = append(others, id.String())
		}
	}
	if answer.Result == control.ResultFree && len(others) > 0 {
		answer.Words += " No block was found for " + control.SummarizeNames(others) + " either."
	}
}
