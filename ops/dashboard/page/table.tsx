/** The table of all views. TanStack Table sorts its rows and divides them into pages. */
import {
  type ColumnDef,
  createPaginatedRowModel,
  createSortedRowModel,
  rowPaginationFeature,
  rowSortingFeature,
  sortFn_alphanumeric,
  sortFn_basic,
  tableFeatures,
  useTable,
} from '@tanstack/preact-table';
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';
import { exactly } from '../../../lib/telemetry/format.js';
import { addressQuery, storeFilter, usePhone } from './hooks.js';

const PAGE_SIZE = 100;
const DIRECTIONS = { asc: 'ascending', desc: 'descending' } as const;

const features = tableFeatures({
  rowSortingFeature,
  sortedRowModel: createSortedRowModel(),
  rowPaginationFeature,
  paginatedRowModel: createPaginatedRowModel(),
});

export interface Column<Row> {
  readonly title: string;
  readonly cell: (row: Row) => ComponentChildren;
  /**
   * Any of: `number` aligns right, `wide` takes the spare room, and `wrap` has several lines. On a phone, `minor` is left
   * out, and `below` moves under the first cell.
   */
  readonly class?: string;
  /** With one of these, a click on the title sorts the rows. Numbers sort the highest first. */
  readonly byText?: (row: Row) => string;
  readonly byNumber?: (row: Row) => number | null | undefined;
}

export function textColumn<Row>(title: string, look: string, text: (row: Row) => string): Column<Row> {
  return { title, class: look, cell: text, byText: text };
}

export function numberColumn<Row, Value extends number | null | undefined>(
  title: string,
  look: string,
  byNumber: (row: Row) => Value,
  show: (value: Value) => ComponentChildren,
): Column<Row> {
  return { title, class: `number ${look}`, cell: (row) => show(byNumber(row)), byNumber };
}

function definitionOf<Row extends object>(column: Column<Row>): ColumnDef<typeof features, Row> {
  const { title: id, byText, byNumber } = column;
  if (byText) return { id, accessorFn: byText, sortFn: sortFn_alphanumeric, sortDescFirst: false };
  if (!byNumber) return { id };
  const accessorFn = (row: Row): number | undefined => byNumber(row) ?? undefined;
  return { id, accessorFn, sortFn: sortFn_basic, sortDescFirst: true, sortUndefined: 'last' };
}

/** It is never `disabled`, because that would drop the keyboard's focus. */
export function PageButton({
  label,
  isEnabled,
  onClick,
}: {
  label: string;
  isEnabled: boolean;
  onClick: () => void;
}) {
  return (
    <button type="button" class="pager" aria-disabled={!isEnabled} onClick={isEnabled ? onClick : undefined}>
      {label}
    </button>
  );
}

const isBelow = ({ class: look = '' }: { class?: string }): boolean => look.split(' ').includes('below');

function Stacked({ own, below }: { own: ComponentChildren; below: ComponentChildren[] }) {
  return (
    <>
      <div class="own">{own}</div>
      {below.map(
        (cell, i) =>
          cell && (
            <div key={i} class="dim moved">
              {cell}
            </div>
          ),
      )}
    </>
  );
}

export function Table<Row extends object>(props: {
  columns: readonly Column<Row>[];
  rows: readonly Row[];
  keyOf: (row: Row) => string | number;
  empty: string;
}) {
  const { columns, rows, keyOf } = props;
  // The address keeps the order and the page. A view may have several tables.
  const [sortName, pageName] = ['sort', 'page'].map((name) => `${name}-${columns[0]?.title}`);
  const kept = useRef(addressQuery()).current;
  const [sortedBy, direction] = kept.getAll(sortName);
  const table = useTable({
    features,
    data: rows,
    columns: columns.map(definitionOf),
    initialState: {
      pagination: {
        pageIndex: Math.max(0, Math.trunc(Number(kept.get(pageName))) - 1 || 0),
        pageSize: PAGE_SIZE,
      },
      sorting: columns.some(({ title }) => title === sortedBy)
        ? [{ id: sortedBy, desc: direction === 'desc' }]
        : [],
    },
    // Each poll brings new rows, and the reader must stay on the page.
    autoResetPageIndex: false,
  });
  const { pagination, sorting } = table.state;
  const first = pagination.pageIndex * PAGE_SIZE;
  const isPastEnd = first >= rows.length;
  useLayoutEffect(() => {
    if (isPastEnd) table.firstPage();
  }, [isPastEnd]);
  useLayoutEffect(() => {
    storeFilter(
      sortName,
      sorting.flatMap(({ id, desc }) => [id, desc ? 'desc' : 'asc']),
    );
    storeFilter(pageName, first > 0 ? `${pagination.pageIndex + 1}` : '');
  }, [sorting, first]);
  const below = usePhone() ? columns.filter(isBelow) : [];
  const beside = columns.filter((column) => !below.includes(column));
  if (rows.length === 0) return <p class="empty">{props.empty}</p>;

  const heading = ({ title, class: look }: Column<Row>) => {
    const column = table.getColumn(title)!;
    const sorted = column.getIsSorted();
    const sort = (): void => {
      column.toggleSorting();
      table.firstPage();
    };
    return (
      <th key={title} scope="col" class={look} aria-sort={sorted ? DIRECTIONS[sorted] : undefined}>
        {column.getCanSort() ? (
          <button type="button" onClick={sort}>
            {title}
          </button>
        ) : (
          title
        )}
      </th>
    );
  };
  const shown = table.getRowModel().rows.map(({ original }) => original);
  return (
    <>
      {rows.length > PAGE_SIZE && (
        <div class="tools bar">
          <PageButton
            label="Previous"
            isEnabled={table.getCanPreviousPage()}
            onClick={() => table.previousPage()}
          />
          <PageButton label="Next" isEnabled={table.getCanNextPage()} onClick={() => table.nextPage()} />
          <span class="dim">
            {exactly(first + 1)} to {exactly(first + shown.length)} of {exactly(rows.length)}
          </span>
        </div>
      )}
      <div class="scroller">
        <table>
          <thead>
            <tr>{beside.map(heading)}</tr>
          </thead>
          <tbody>
            {shown.map((row) => (
              <tr key={keyOf(row)}>
                {beside.map((column, i) => (
                  <td key={column.title} class={column.class}>
                    {i === 0 && below.length > 0 ? (
                      <Stacked own={column.cell(row)} below={below.map(({ cell }) => cell(row))} />
                    ) : (
                      column.cell(row)
                    )}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </>
  );
}
