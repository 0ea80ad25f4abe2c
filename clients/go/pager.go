package kvstore

import (
	"context"
	"time"
)

const (
	// The server's default page size, unless its operator has changed it.
	pageSizeUsual = 1000
	// A third of the minute after which the server releases an unused snapshot.
	snapshotRenewalInterval = 20 * time.Second
)

// pager reads the pages of a range or query on demand, up to the limit.
type pager[T any] struct {
	fetch    func(limit *uint32, token string) (items []*T, next string, err error)
	pageSize *uint32
	left     *uint64 // the part of the limit that has not been fetched; nil if there is no limit
	// Keeps the server's snapshot alive while the application consumes a page slowly.
	renewsSnapshot bool

	buffer  []*T // fetched, but not yet yielded
	token   string
	arrived time.Time // when the last page arrived
	done    bool      // the last page has arrived, or the limit is reached
}

func newPager[T any](o options, fetch func(limit *uint32, token string) ([]*T, string, error)) *pager[T] {
	return &pager[T]{fetch: fetch, pageSize: o.pageSize, left: o.limit}
}

// read appends the next page to the buffer.
func (p *pager[T]) read(pageSize *uint32) error {
	items, next, err := p.fetch(pageLimit(p.left, pageSize), p.token)
	if err != nil {
		return err
	}

	if p.left != nil {
		items = items[:min(*p.left, uint64(len(items)))]
		p.left = new(*p.left - uint64(len(items)))
	}
	p.buffer, p.token, p.arrived = append(p.buffer, items...), next, time.Now()
	p.done = next == "" || p.left != nil && *p.left == 0
	return nil
}

// next returns the next item, or nil at the end. An empty page is not the end, because a filter may have rejected all
// of its keys.
func (p *pager[T]) next(ctx context.Context, c *Client) (*T, error) {
	for len(p.buffer) == 0 {
		if p.done {
			return nil, nil
		}
		if err := p.read(p.pageSize); err != nil {
			return nil, err
		}
	}

	// Any request renews the snapshot. Reading only one item keeps the buffer from growing.
	if p.renewsSnapshot && !p.done && time.Since(p.arrived) >= snapshotRenewalInterval {
		if err := p.read(new(uint32(1))); err != nil {
			return nil, err
		}
	}

	if err := c.mayBegin(ctx); err != nil {
		return nil, err
	}
	item := p.buffer[0]
	p.buffer = p.buffer[1:]
	return item, nil
}

// yieldAll yields the remaining items, and stops after an error.
func (p *pager[T]) yieldAll(ctx context.Context, c *Client, yield func(*T, error) bool) {
	for {
		item, err := p.next(ctx, c)
		if err != nil {
			yield(nil, err)
			return
		}
		if item == nil || !yield(item, nil) {
			return
		}
	}
}

// pageLimit returns the limit for the next page: the smaller of the remaining limit and the page size. Nil
// selects the server's default, which the operator may have changed.
func pageLimit(left *uint64, pageSize *uint32) *uint32 {
	size := uint32(pageSizeUsual)
	if pageSize != nil {
		size = *pageSize
	}
	if left == nil || *left >= uint64(size) {
		return pageSize
	}
	limit := uint32(*left)
	return &limit
}

// countPage is the interface shared by CountResponse and QueryResponse.
type countPage interface {
	GetCount() uint64
	GetNextPageToken() string
}

// sumPages adds up the counts of all pages.
func sumPages[P countPage](fetch func(token string) (P, error)) (int, error) {
	for total, token := 0, ""; ; {
		page, err := fetch(token)
		if err != nil {
			return 0, err
		}
		total += int(page.GetCount())
		if token = page.GetNextPageToken(); token == "" {
			return total, nil
		}
	}
}
