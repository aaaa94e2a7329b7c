"""What a statement's text says about its effect. Text that isn't understood counts as a write."""

import functools
import re
from enum import IntEnum, auto


class Effect(IntEnum):
    """A transaction has the highest effect of its statements."""

    READS = auto()
    KEEPS_STATE = auto()
    """It writes nothing, but a lock, a setting or a savepoint would end with the transaction."""
    MAY_WRITE = auto()
    """A query with a function or another part that can write."""
    WRITES = auto()


def effect_of(sql: str, is_mysql: bool) -> Effect:
    """Remembers the usual statements, because work without a lock pays for this too."""
    return (_remembered_effect_of if len(sql) <= _REMEMBERED_LENGTH_MAX else _effect_of)(sql, is_mysql)


def _effect_of(sql: str, is_mysql: bool) -> Effect:
    is_query = _QUERY.match(sql)
    if not (is_query or _STATE.match(sql)):
        return Effect.WRITES
    code, row_locks = _ROW_LOCK.subn(" ", _code(sql, is_mysql))
    if _WRITE.search(code):
        return Effect.MAY_WRITE if _SELECT.match(sql) else Effect.WRITES
    if _UNCLEAR.search(code) or not _HARMLESS.issuperset(_BEFORE_BRACKET.findall(_COLUMN_LIST.sub(" ", code))):
        return Effect.MAY_WRITE
    return Effect.READS if is_query and not row_locks else Effect.KEEPS_STATE


def _code(sql: str, is_mysql: bool) -> str:
    """The text in lower case, without comments, and with a neutral word for each string and quoted name."""
    quoted = _MYSQL_QUOTED if is_mysql else _POSTGRES_QUOTED
    return quoted.sub(lambda found: " " if found["comment"] else " quoted ", sql).lower()


def _starts_with(words: str) -> re.Pattern[str]:
    return re.compile(rf"(?:\s|/\*.*?\*/|--[^\n]*)*+(?:{words})(?!\w)", re.IGNORECASE | re.DOTALL)


_REMEMBERED_LENGTH_MAX = 8192
_remembered_effect_of = functools.lru_cache(maxsize=1024)(_effect_of)

BEGIN = _starts_with("BEGIN")
CALL = _starts_with("CALL")
SET_TRANSACTION = _starts_with(r"SET\s+TRANSACTION\s[^;]*+[;\s]*\Z")
CONTROL = _starts_with(r"BEGIN(?!\s+NOT\s)|START\s+TRANSACTION|COMMIT|END|ABORT|ROLLBACK(?!\s+(\w+\s+)?TO\s)")
IMPLICIT_COMMIT = _starts_with(
    r"(CREATE|DROP)(?!\s+(OR\s+REPLACE\s+)?TEMPORARY\s)|ALTER|RENAME|TRUNCATE|GRANT|REVOKE|FLUSH|OPTIMIZE|REPAIR"
    r"|(ANALYZE|CHECK|LOCK)\s+TABLES?"
)
_SELECT = _starts_with(r"[(\s]*SELECT")
_QUERY = _starts_with(r"[(\s]*(SELECT|WITH|VALUES|TABLE|SHOW|EXPLAIN|DESCRIBE)")
_STATE = _starts_with(r"SET(?!\s+STATEMENT\s)|SAVEPOINT|RELEASE|ROLLBACK")

_POSTGRES_QUOTED = re.compile(
    r"""(?P<comment>--[^\n]*|/\*(?:(?!/\*).)*?\*/)|\b[Ee]'(?:[^'\\]|\\.|'')*+'|'[^']*+'|"[^"]*+"|"""
    r"(?<![\w$])(?P<tag>\$(?!\d)\w*\$).*?(?P=tag)",
    re.DOTALL,
)
_MYSQL_QUOTED = re.compile(
    r"""(?P<comment>(?:--(?=\s)|\#)[^\n]*|/\*(?!M?!).*?\*/)|'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+"|`[^`]*+`""", re.DOTALL
)
_ROW_LOCK = re.compile(r"\b(?:for\s+(?:no\s+)?(?:key\s+)?(?:update|share)|lock\s+in\s+share\s+mode)\b")
_WRITE = re.compile(r"(?<![\w.])(?<!%\()(?:insert|update|delete|merge|into|create|execute)\b|;\s*[^;\s]")
# An open quote, a comment that is nested or that MySQL runs, and MariaDB's sequences.
_UNCLEAR = re.compile(r"""['"`]|/\*|\bnext\s+value\b""")
# `AS name (columns)` and `name (columns) AS (query)`.
_COLUMN_LIST = re.compile(r"\bas\s+\w++\s*\([\w\s,]*+\)|\b\w++\s*\([\w\s,]*+\)(?=\s*as\s*\([\s(]*(?:select|values|with)\b)")
# A function of another schema keeps its dot, so it isn't taken for the built-in one.
_BEFORE_BRACKET = re.compile(r"((?:\.\s*)?(?<![\w$])[\w$]++)\s*\(")
_KEYWORDS = """
    against all and any array as between by case cube distinct else except exists explain filter from group having ilike
    in index intersect interval join lateral like limit materialized not offset on or over rollup row select sets some
    then union using values when where zone
"""
_FUNCTIONS = """
    abs age array_agg array_length avg bool_and bool_or cardinality cast ceil ceiling char char_length clock_timestamp
    coalesce concat concat_ws convert convert_tz count curdate current_database current_schema current_setting
    current_timestamp database date date_add date_format date_part date_sub date_trunc datediff day decimal dense_rank
    extract first_value floor format generate_series greatest group_concat if ifnull json_agg json_array json_arrayagg
    json_build_object json_contains json_extract json_object json_unquote json_value jsonb_agg jsonb_build_object lag
    last_insert_id last_value lead least left length lower lpad ltrim match max md5 min mod month now nullif numeric
    pg_sleep plainto_tsquery position power rand random rank replace right round row_number row_to_json rpad rtrim sleep sqrt
    statement_timestamp stddev stddev_pop stddev_samp string_agg substr substring sum timestamp timestampdiff to_char
    to_json to_jsonb to_timestamp to_tsquery to_tsvector trim ts_rank unix_timestamp unnest upper utc_timestamp var_pop
    var_samp varchar version websearch_to_tsquery year
"""
_HARMLESS = frozenset((_KEYWORDS + _FUNCTIONS).split())
