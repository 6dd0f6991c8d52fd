package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"slices"

	"go.etcd.io/bbolt"
)

// A bbolt file consists of pages. The first two are meta pages, and the others are nodes of a B+tree. A page
// header holds its page's id, type, element count and number of overflow pages.
//
// A meta page holds 56 bytes followed by their checksum. A branch element holds its key's offset and length
// and the id of a child page. A leaf element holds flags, its key's offset and length, and its value's length.
// Keys and values follow the elements, in the same order and without gaps.
//
// bucketFlag marks a nested bucket. Its value holds the id of the bucket's root page or, for a small bucket,
// the root page itself (an inline bucket).
const (
	pageHeader   = 16
	pageElement  = 16
	pageBranch   = 1
	pageLeaf     = 2
	metaBytes    = 56
	bucketFlag   = 1
	bucketHeader = 16
)

var errCorruptPages = errors.New("corrupt database pages")

// checkPages verifies the meta pages and the tree, because bbolt handles corruption of either badly.
//
// bbolt alternates between its two meta pages and uses the newer one. If that one is invalid, it silently
// falls back to the older one, which would lose an acknowledged entry or vote. So both must be valid. A crash
// cannot tear a meta page, because its contents fit in one sector.
//
// When bbolt opens a file for writing, it walks the tree to rebuild its free list. It does so on its own
// goroutine, where a panic on a corrupt page would end the process without naming the file.
func checkPages(file *os.File, tx *bbolt.Tx) error {
	info, err := file.Stat() // only now, under bbolt's lock, is the size stable
	if err != nil {
		return err
	}
	if tx.Size() > info.Size() { // the tree walk would not notice the loss of free pages
		return fmt.Errorf("%w: the file has %d bytes, expected %d", errCorruptPages, info.Size(), tx.Size())
	}
	size := tx.DB().Info().PageSize
	p := &pageChecker{file: file, page: make([]byte, size), visited: make([]bool, tx.Size()/int64(size))}
	for n := range uint64(2) {
		if err := p.read(n); err != nil {
			return err
		}
		sum := fnv.New64a()
		sum.Write(p.page[pageHeader : pageHeader+metaBytes])
		if sum.Sum64() != binary.NativeEndian.Uint64(p.page[pageHeader+metaBytes:]) {
			return fmt.Errorf("%w: one of the two meta pages is invalid, and it may be the newer one", errCorruptPages)
		}
	}
	_, _, err = p.check(uint64(tx.Cursor().Bucket().Root()))
	return err
}

type pageChecker struct {
	file    *os.File
	page    []byte // the most recently read page
	visited []bool // indexed by page id
}

func (p *pageChecker) read(n uint64) error {
	_, err := p.file.ReadAt(p.page, int64(n)*int64(len(p.page)))
	return err
}

// check verifies the subtree rooted at page n, in which no page may be referenced twice. It returns the
// subtree's first and last keys, or nil if it is empty.
func (p *pageChecker) check(n uint64) (first, last []byte, err error) {
	if n >= uint64(len(p.visited)) {
		return nil, nil, fmt.Errorf("%w: page %d is out of range", errCorruptPages, n)
	}
	if err := p.read(n); err != nil {
		return nil, nil, err
	}
	end, children, ok := checkNode(p.page)
	overflow, size := uint64(binary.NativeEndian.Uint32(p.page[12:])), uint64(len(p.page))
	if !ok || binary.NativeEndian.Uint64(p.page) != n || (end+size-1)/size != overflow+1 || n+overflow >= uint64(len(p.visited)) {
		return nil, nil, fmt.Errorf("%w: page %d has invalid contents", errCorruptPages, n)
	}
	for i := n; i <= n+overflow; i++ {
		if p.visited[i] {
			return nil, nil, fmt.Errorf("%w: page %d is referenced twice", errCorruptPages, i)
		}
		p.visited[i] = true
	}
	// bbolt turns off read-ahead for its mapping, so a later read of these pages would wait for the disk once for each.
	p.page = slices.Grow(p.page, int(overflow*size))
	node := p.page[:(overflow+1)*size]
	if _, err := p.file.ReadAt(node[size:], int64((n+1)*size)); err != nil {
		return nil, nil, err
	}
	keys := keysOf(node)
	if len(keys) == 0 {
		return nil, nil, nil
	}
	if binary.NativeEndian.Uint16(p.page[8:]) == pageBranch {
		return p.checkBranch(n, keys, children)
	}
	for _, root := range children {
		if _, _, err := p.check(root); err != nil {
			return nil, nil, err
		}
	}
	return keys[0], keys[len(keys)-1], nil
}

// checkBranch verifies the children of a branch page. Every key in child i must be at least keys[i] and less
// than keys[i+1], or a search would not find it.
func (p *pageChecker) checkBranch(n uint64, keys [][]byte, children []uint64) (first, last []byte, err error) {
	for i, child := range children {
		from, to, err := p.check(child)
		if err != nil {
			return nil, nil, err
		}
		if from != nil && (bytes.Compare(from, keys[i]) < 0 || i+1 < len(keys) && bytes.Compare(to, keys[i+1]) >= 0) {
			return nil, nil, fmt.Errorf("%w: the keys of page %d do not match its child pages", errCorruptPages, n)
		}
		if first == nil {
			first = from
		}
		last = to
	}
	return first, last, nil
}

// keysOf copies the keys of a page that checkNode has accepted, followed by its overflow pages. For a leaf it returns
// only the first and last.
func keysOf(node []byte) (keys [][]byte) {
	count, step, posField := int(binary.NativeEndian.Uint16(node[10:])), 1, 0
	if binary.NativeEndian.Uint16(node[8:]) == pageLeaf {
		step, posField = max(1, count-1), 4
	}
	for i := 0; i < count; i += step {
		element := node[pageHeader+i*pageElement:]
		offset, length := binary.NativeEndian.Uint32(element[posField:]), binary.NativeEndian.Uint32(element[posField+4:])
		keys = append(keys, bytes.Clone(element[offset:][:length]))
	}
	return keys
}

// checkNode reports whether a branch or leaf page is well formed. It returns the offset at which its data
// ends, which may be on an overflow page, and the ids of the pages that it references.
func checkNode(page []byte) (end uint64, children []uint64, ok bool) {
	kind, count := binary.NativeEndian.Uint16(page[8:]), int(binary.NativeEndian.Uint16(page[10:]))
	end = uint64(pageHeader + count*pageElement)
	if kind != pageBranch && kind != pageLeaf || end > uint64(len(page)) {
		return 0, nil, false
	}
	if count == 0 { // the first slot must be zero too, or the count is corrupt
		return end, nil, len(page) < pageHeader+pageElement || [pageElement]byte(page[pageHeader:]) == [pageElement]byte{}
	}
	for i := range count {
		at := uint64(pageHeader + i*pageElement)
		field := func(n uint64) uint64 { return uint64(binary.NativeEndian.Uint32(page[at+n:])) }
		if kind == pageBranch {
			if at+field(0) != end {
				return 0, nil, false
			}
			end += field(4)
			children = append(children, binary.NativeEndian.Uint64(page[at+8:]))
			continue
		}
		if at+field(4) != end || field(0) > bucketFlag {
			return 0, nil, false
		}
		value := end + field(8)
		if end = value + field(12); field(0) != bucketFlag {
			continue
		}
		if field(12) < bucketHeader || end > uint64(len(page)) {
			return 0, nil, false
		}
		bucket := page[value:end]
		if root := binary.NativeEndian.Uint64(bucket); root != 0 {
			children = append(children, root)
			continue
		}
		inline := bucket[bucketHeader:]
		if len(inline) < pageHeader {
			return 0, nil, false
		}
		if last, _, ok := checkNode(inline); !ok || last != uint64(len(inline)) {
			return 0, nil, false
		}
	}
	return end, children, true
}
