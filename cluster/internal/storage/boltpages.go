package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"

	"go.etcd.io/bbolt"
)

// The format of a bbolt file. It consists of pages: the first two are its heads (bbolt
// calls them meta pages), the others are nodes of a tree. Each begins with its number, its
// kind, the count of its elements, and the count of further pages that belong to it.
//
// A head has 56 bytes and their checksum. An element of a branch has the place and length
// of its key, and the page below. An element of a leaf has a flag, the place and length of
// its key, and the length of its value. Keys and values lie one behind the other, in the
// order of the elements, without gaps.
//
// The flag marks a bucket, whose value has the page of the bucket's root, or, in a small
// bucket, the root itself.
const (
	pageHeader   = 16
	pageElement  = 16
	pageBranch   = 1
	pageLeaf     = 2
	metaBytes    = 56
	bucketFlag   = 1
	bucketHeader = 16
)

// errCorruptPages: the pages of a file contradict each other.
var errCorruptPages = errors.New("corrupt database pages")

// checkPages checks what bbolt relies on.
//
// bbolt writes its two heads by turns and uses the later one. If it can't read that, it
// uses the other, as if the last transaction had never been: an acknowledged entry or a
// vote would be lost. A crash never leaves half a head, since it lies within one sector of
// the disk.
//
// When bbolt opens a file for writing it takes pages that nothing refers to as free. It
// finds them, and keys that are out of order, on a goroutine of its own, where a panic would
// end the process without naming the file.
func checkPages(file *os.File, tx *bbolt.Tx) error {
	info, err := file.Stat() // while it was not open, another process may have written
	if err != nil {
		return err
	}
	if tx.Size() > info.Size() { // perhaps pages are missing that nothing uses now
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
	page    []byte // the last that was read
	visited []bool // by page
}

func (p *pageChecker) read(n uint64) error {
	_, err := p.file.ReadAt(p.page, int64(n)*int64(len(p.page))) //nolint:gosec // below the file's size
	return err
}

// check marks a page and all below it as used. No page may be used twice. It returns the first
// and the last key below, nil where there is none.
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
	keys, err := p.keys(n)
	if err != nil || len(keys) == 0 {
		return nil, nil, err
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

// checkBranch checks the pages below a branch. A search goes by the branch's keys: what is below
// one is not before it, and is before the next.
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

// keys are those of the page that was read last, of a leaf the first and the last.
func (p *pageChecker) keys(n uint64) (keys [][]byte, err error) {
	count, step, posField := int(binary.NativeEndian.Uint16(p.page[10:])), 1, 0
	if binary.NativeEndian.Uint16(p.page[8:]) == pageLeaf {
		step, posField = max(1, count-1), 4
	}
	for i := 0; i < count; i += step {
		at := pageHeader + i*pageElement
		from := int64(n)*int64(len(p.page)) + int64(at) + int64(binary.NativeEndian.Uint32(p.page[at+posField:])) //nolint:gosec // below the file's size
		key := make([]byte, binary.NativeEndian.Uint32(p.page[at+posField+4:]))
		if _, err := p.file.ReadAt(key, from); err != nil { // perhaps behind the first page
			return nil, err
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// checkNode reports whether the elements of a node are as they were written. It returns
// where the last one ends, perhaps behind the first page, and the pages below.
func checkNode(page []byte) (end uint64, children []uint64, ok bool) {
	kind, count := binary.NativeEndian.Uint16(page[8:]), int(binary.NativeEndian.Uint16(page[10:]))
	end = uint64(pageHeader + count*pageElement)
	if kind != pageBranch && kind != pageLeaf || end > uint64(len(page)) {
		return 0, nil, false
	}
	if count == 0 { // else there would be an element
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
