package control

import (
	"bufio"
	"encoding/binary"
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
	chunks  [][]byte // the rows of a compact response; no row spans two chunks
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

// rowChunkSize is the size of the buffers that hold the rows of a compact response. It far exceeds that of any row. A
// single buffer for a million rows would need several times their size while it grows.
const rowChunkSize = 256 << 10

// readCompact reads and counts the rows of a compact response, and decodes the rest into list.
func (p *ListPage) readCompact(body io.Reader, list *List) error {
	reader := bufio.NewReader(body)
	var chunk []byte
	for {
		size, err := binary.ReadUvarint(reader)
		switch {
		case err != nil:
			return err
		case size == 0:
			p.chunks = append(p.chunks, chunk)
			return json.NewDecoder(reader).Decode(list)
		case size > rowChunkSize-binary.MaxVarintLen64:
			return errInvalidCompactList
		}

		if cap(chunk)-len(chunk) < binary.MaxVarintLen64+int(size) {
			p.chunks = append(p.chunks, chunk)
			chunk = make([]byte, 0, rowChunkSize)
		}
		chunk = binary.AppendUvarint(chunk, size)
		row := chunk[len(chunk):][:size]
		if _, err := io.ReadFull(reader, row); err != nil {
			return err
		}
		chunk = chunk[:len(chunk)+len(row)]
		p.Count++
	}
}

// takeChunk removes the first chunk of rows from the page, so that its memory is freed once it has been decoded.
func (p *ListPage) takeChunk() []byte {
	chunk := p.chunks[0]
	p.chunks[0] = nil
	p.chunks = p.chunks[1:]
	return chunk
}

// EachBatch passes the entries to handle, up to n at a time, and stops at the first error. handle may modify the slice,
// but must not retain it. EachBatch can be called only once.
func (p *ListPage) EachBatch(n int, handle func([]Listed) error) error {
	if p.IsPlain {
		for batch := range slices.Chunk(p.entries, n) {
			if err := handle(batch); err != nil {
				return err
			}
		}
		return nil
	}

	var rows rowReader
	batch := make([]Listed, min(n, p.Count))
	var previous Listed
	for remaining := p.Count; remaining > 0; remaining -= len(batch) {
		batch = batch[:min(n, remaining)]
		clear(batch)
		for i := range batch {
			for len(rows.data) == 0 {
				rows.data = p.takeChunk()
			}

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
