package control

import (
	"encoding/json"
	"io"
	"net/http"
	"slices"
)

// A ListPage receives the response to GET /v1/list if it is passed to [Client.Get] in place of a List. It takes less
// time and memory, because it requests the compact form, and decodes the entries only when they are needed.
type ListPage struct {
	Count   int    // number of entries on this page
	Total   int    // as in List
	Next    string // as in List
	IsPlain bool   // whether the agent has responded in JSON, because it is of another version

	entries []Listed // the entries of a plain response
	rows    []byte   // the entries of a compact response
}

// read reads the body of a response with the given header.
func (p *ListPage) read(header http.Header, body io.Reader) error {
	*p = ListPage{IsPlain: !slices.Contains(header["Content-Type"], compactListType)}

	var list List
	var err error
	if p.IsPlain {
		err = json.NewDecoder(body).Decode(&list)
		p.entries = list.Entries
		p.Count = len(list.Entries)
	} else {
		err = p.readCompact(body, &list)
	}

	p.Total = list.Total
	p.Next = list.Next
	return err
}

// readCompact reads and counts the rows of a compact response, and decodes the rest into list.
func (p *ListPage) readCompact(body io.Reader, list *List) (err error) {
	if p.rows, err = io.ReadAll(body); err != nil {
		return err
	}

	reader := rowReader{data: p.rows}
	for len(reader.sized()) > 0 {
		p.Count++
	}
	if reader.err != nil {
		return reader.err
	}
	return json.Unmarshal(reader.data, list)
}

// EachBatch passes the entries to handle, up to n at a time, and stops at the first error. handle may modify the slice,
// but must not retain it.
func (p *ListPage) EachBatch(n int, handle func([]Listed) error) error {
	if p.IsPlain {
		for batch := range slices.Chunk(p.entries, n) {
			if err := handle(batch); err != nil {
				return err
			}
		}
		return nil
	}

	rows := rowReader{data: p.rows}
	batch := make([]Listed, min(n, p.Count))
	var previous Listed
	for remaining := p.Count; remaining > 0; remaining -= len(batch) {
		batch = batch[:min(n, remaining)]
		clear(batch)
		for i := range batch {
			fields := rowReader{data: rows.sized()}
			if err := fields.row(&batch[i], &previous); err != nil {
				return unreadableResponse(err)
			}
			previous = batch[i]
		}

		if err := handle(batch); err != nil {
			return err
		}
	}
	return nil
}
