"""Sequences with Lua scripts, for compare_with_valkey.py. Each starts in an empty database."""

import shlex
from hashlib import sha1

# One script per line. It gets the key k1, also as `k`, and the arguments "7", "text" and "".
SCRIPTS = r"""
return
return true
return false
return {KEYS, ARGV, #KEYS, #ARGV, type(ARGV[1])}
return 1, 2
return {1, 'a', {true, false, {}}, nil, 'lost', name = 'lost'}
return {3.99, -3.99, 0.5, 2^53 + 1, -2^62, '3.5', 'a\0\r\n\255'}
return {ok = 'two\r\nlines'}
return {err = 'MINE it failed'}
return {err = 'word'}
return {1, {err = 'MINE nested'}, {ok = 'FINE'}, {ok = 5}, {err = 5}, type}
return {redis.status_reply('FINE'), redis.error_reply('word'), redis.error_reply('-MINE it failed')}
return {{double = 1.5}, {double = 3}, {double = 0.1 + 0.2}, {double = 1e30}, {double = -1/0}, {double = 1e-7}}
return {{map = {a = {1}}}, {set = {a = true}}, {map = {}}}
return {{big_number = '12345678901234567890123'}, {verbatim_string = {format = 'txt', string = 'hi'}}}
return setmetatable({1}, {__index = function() return 'hidden' end})
return {tostring(10 / 2), 1e15 .. '', 1 / 3 .. '', ARGV[1] + 1, -7 % 3, tonumber('0x1f'), tonumber('z', 36), _VERSION}
local r = {} for i, n in ipairs{5, -0.25, 1/3, 2^53, 1e15, 1700000000000.5} do r[i] = redis.call('echo', n) end return r
local r = {} for i, n in ipairs{1e17, 2^63, 1e21, 1e-5, 1.5e-9, 1/0} do r[i] = redis.call('echo', n) end return r
return {math.floor(-1.5), math.ceil(1.2), math.max(1, ARGV[1]), math.fmod(7, 4), math.pow(2, 5), math.random(4, 4)}
return string.format('%d %5.2f %-4s| %q %x %g %%', 1700000000000, 1.256, 'a', 'b"', 255, 1e20)
return {ARGV[2]:upper(), ARGV[2]:sub(-3, -2), ('ab'):rep(2), ('a'):rep(-1), ('ab'):reverse(), ('ab'):byte(1, -1)}
return {{('a.b'):find('.', 1, true)}, {('k=12'):find('(%a)=(%d+)')}, {('ab'):find('', 9)}, {('ab'):find('^b', -1)}}
return {(' a b '):match('^%s*(.-)%s*$'), ('f(a(b))'):match('%b()'), ('a bb'):match('%f[%w](%w)%1()')}
return {{('abc'):gsub('', '-')}, {('ab'):gsub('%w', '%0%%', 1)}, {('ab'):gsub('.', {a = 1})}, ('a'):gsub('.', type)}
local r = {} for a, b in string.gmatch('a=1,b=,c=3', '([^,=]+)=(%d*)') do r[#r + 1] = b .. a end return r
return {string.match(1234, 23), string.rep(1, '2'), string.len(1.5), string.gsub(101, 0, 2.5)}
local t = {3, 1} table.insert(t, 2) table.insert(t, 1, 9) table.sort(t) return {table.remove(t), table.concat(t, '+')}
return {select('#', unpack(ARGV)), unpack(ARGV, 2)}
redis.log(redis.LOG_DEBUG, 'x') redis.setresp(2) return {redis.sha1hex('a'), redis.replicate_commands()}
local t = server.call('TIME') return {#t, type(t[1]), #t[1], t[2] + 0 < 1e6, redis.call('ping')}
redis.set_repl(redis.REPL_ALL) return {collectgarbage(), redis.REDIS_VERSION_NUM >= 0x70000, redis.sha1hex(false)}
return {table.foreach({a = 1}, function(k, v) return k .. v end), table.foreachi({4}, math.max), ('ab'):gfind('.')()}
redis.call('incr', k) error('stack overflow')
return {select(2, pcall(assert, false, 'not enough memory')), select(2, pcall(error, 12))}
return string.format('%d %d', 1, 'x')
return table.concat({1, {}})
return +
error('failed')
error('failed', 0)
error({err = 'MINE it failed'})
error({})
error()
assert(false, 'no')
return 1 + nil
return absent
global = 1
local found = string.find('a', '[a') return found
return {pcall(error, 'caught')}
return {pcall(redis.call, 'incrby', k, 'x')}
return {xpcall(function() error('a') end, function(text) return text .. '!' end)}
return redis.call()
return redis.call('get')
return redis.call('set', k, {})
return {redis.pcall('set', k, true), redis.pcall('set', k, nil), redis.pcall('get'), redis.pcall('set', k, 1, 'NO')}
return {redis.call('get', k) == false, redis.call('mget', k, k), redis.call('hgetall', k), redis.call('type', k)}
return {redis.call('set', k, 1, 'NX').ok, redis.call('set', k, 2, 'NX'), redis.call('set', k, 3, 'IFEQ', 1, 'GET')}
return {redis.call('setnx', k, 'a\0'), redis.call('strlen', k), redis.call('getset', k, ''), redis.call('getdel', k)}
return {redis.call('incr', k), redis.call('decrby', k, 10 / 2), redis.call('get', k), redis.pcall('incrby', k, 0.5)}
redis.call('set', k, '9223372036854775807') return redis.call('incr', k)
return redis.call('incrby', k, '9007199254740993')
redis.call('sadd', k, unpack(ARGV)) local all = redis.call('smembers', k) table.sort(all) return all
return {redis.call('sadd', k, 1), redis.call('smismember', k, 1, 2), redis.call('srem', k, 1), redis.call('exists', k)}
return {redis.call('hset', k, 'a', 1), redis.call('hincrby', k, 'a', 2), redis.call('hgetall', k)}
return {redis.call('hmset', k, 'a', 1, 'b', 2), redis.call('hdel', k, 'a'), redis.call('hmget', k, 'a', 'b')}
redis.call('sadd', k, 1) redis.call('del', k) redis.call('hsetnx', k, 1, 1) return redis.pcall('get', k)
redis.call('psetex', k, 2e8, 1) redis.call('incr', k) return math.floor(redis.call('pttl', k) / 1e8 + 0.5)
redis.call('set', k, 1, 'EXAT', 4e10) redis.call('set', k, 2, 'KEEPTTL') return redis.call('pexpiretime', k)
redis.call('setex', k, 1e5, 1) return {redis.call('persist', k), redis.call('ttl', k)}
redis.call('incr', k) return {redis.call('expire', k, 0), redis.call('get', k), redis.call('incr', k)}
redis.call('set', k, 'stays') redis.call('incr', k) redis.call('del', k)
redis.call('hset', k, 'stays', 1) redis.call('expire', k, 1e5) error('late')
redis.call('sadd', k, 'stays') return redis.error_reply('MINE late')
""".strip().splitlines()

# In a pipeline, `call` stands for this script, and `sha` for its name.
CALL = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"
SHA = sha1(CALL.encode()).hexdigest()
PIPELINES = [
    "EVAL 'return {#KEYS, ARGV}' 0 a b; EVAL '' 0",
    "EVAL 'local a\n\nerror(1)' 0",
    "EVAL call; EVAL call -1; EVAL call x; EVAL call 1; EVALSHA sha; SCRIPT; SCRIPT LOAD; SCRIPT EXISTS",
    "SCRIPT FLUSH; EVALSHA sha 1 k1 INCR; EVALSHA short 0; SCRIPT FLUSH NOW; SCRIPT KILL",
    "SCRIPT FLUSH SYNC; SCRIPT EXISTS sha; SCRIPT LOAD call; SCRIPT EXISTS sha x sha; EVALSHA sha 1 k1 INCR",
    f"EVAL call 1 k1 INCR; EVALSHA {SHA.upper()} 1 k1 INCR; SCRIPT FLUSH ASYNC; EVALSHA sha 1 k1 INCR",
    "SCRIPT LOAD 'return +'; SCRIPT LOAD 'error(1)'",
    "SET k1 1; EVAL_RO call 1 k1 GET; EVALSHA_RO sha 1 k1 STRLEN; EVAL_RO call 1 k1 INCR; EVALSHA_RO sha 1 k1 DEL",
    "SET k1 1; EVAL call 1 k1 INCR; INCR k1; EVAL call 1 k2 INCR; EVAL call 1 k1 INCR; GET k1; SET k1 9",
    "EVAL call 1 k1 INCR; EVAL 'error(1)' 1 k1; EVAL call 1 k1 SADD a; EVAL call 1 k1 INCR; DEL k1; EVAL call 1 k1 GET",
    "SADD k1 a b; EXPIRE k1 100000; EVAL call 1 k1 SREM a; HINCRBY k2 a 4; EVAL call 1 k2 HSET a 1; HINCRBY k2 a 1",
    "SET k1 1 PXAT 1; EVAL call 1 k1 INCR; SET k2 1 EX 100000; EVAL call 1 k2 SET 2",
    "SELECT 1; EVAL call 1 k1 INCR; GETDEL k1; SELECT 0",
    "MULTI; EVAL call 1 k1 INCR; EXEC; MULTI; EVAL call 1 k1 HLEN; EXEC; MULTI; EVAL call 1 k1 DEL; DISCARD",
    "MULTI; EVAL call 1 k1 INCR; INCR k2; EVALSHA sha 1 k2 INCR; EXEC",
    "SCRIPT FLUSH; MULTI; EVALSHA sha 1 k1 INCR; EXEC; MULTI; SCRIPT LOAD call; EXEC",
    "WATCH k1; EVAL call 1 k1 INCR; MULTI; GET k1; EXEC; WATCH k1; EVAL call 1 k1 GET; MULTI; GET k1; EXEC",
]


def list_script_examples() -> list[list[list[str]]]:
    def parse(command: str) -> list[str]:
        return [{"call": CALL, "sha": SHA}.get(word, word) for word in shlex.split(command)]

    scripts = [[["EVAL", f"local k = KEYS[1] {script}", "1", "k1", "7", "text", ""]] for script in SCRIPTS]
    return scripts + [[parse(command) for command in line.split(";")] for line in PIPELINES]
