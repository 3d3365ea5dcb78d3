// The CRC32C by carry-less multiplication, for vectors of any width. Each file that includes it
// defines before, in a namespace of its own:
//   TERRACE_TARGET   the attribute that enables the instructions
//   struct Vector    the operations on one vector
//   struct Words     the operations on eight bytes
//
// Folding: V. Gopal et al., "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ
// Instruction", Intel 2009. polynomial.h derives the factors.
//
// The instruction for the CRC of eight bytes occupies other units of the CPU than the
// multiplication. So sum_mixed() divides its input: it folds a part, and meanwhile three other
// parts go through that instruction (three, because its result takes three cycles). Copies do not
// do that, because four places that are written in turns slow the memory down.

#define TERRACE_INLINE TERRACE_TARGET __attribute__((always_inline)) static inline

enum class Store : uint8_t { none, cached, streaming };

constexpr size_t kLineBytes = 64;
constexpr size_t kLanes = 4;  // vectors in progress; they hide the latency of the multiplication
constexpr size_t kStep = kLanes * Vector::kBytes;
constexpr size_t kPrefetchAhead = 1024;
constexpr size_t kCopyPrefetchAhead = 2048;
/// The CPU's own prefetcher needs most of such a piece to get up to speed after a jump. So its copy
/// prefetches all of the next piece.
constexpr size_t kSmallPieceBytes = 32768;

/// For short inputs, and for what is left of others.
TERRACE_INLINE uint32_t add_words(const std::byte* from, size_t count, uint32_t state) {
  uint64_t wide = state;
  for (; count >= 8; from += 8, count -= 8) wide = Words::crc_of_8(wide, Words::load(from));
  state = static_cast<uint32_t>(wide);
  for (; count > 0; ++from, --count) state = Words::crc_of_1(state, static_cast<uint8_t>(*from));
  return state;
}

/// The vector at from + at, which it stores at to + at. `to` is null if there is nothing to store.
template <Store kStore>
TERRACE_INLINE Vector::Type take(std::byte* to, const std::byte* from, size_t at) {
  const Vector::Type value = Vector::load(from + at);
  if constexpr (kStore == Store::cached) Vector::store(to + at, value);
  if constexpr (kStore == Store::streaming) Vector::stream(to + at, value);
  return value;
}

/// A CRC in progress.
struct Lanes {
  Vector::Type each[kLanes];
};

template <Store kStore>
TERRACE_INLINE void begin(Lanes* lanes, std::byte* to, const std::byte* from, uint32_t state) {
#pragma GCC unroll 8
  for (size_t i = 0; i < kLanes; ++i) {
    lanes->each[i] = take<kStore>(to, from, i * Vector::kBytes);
  }
  lanes->each[0] = Vector::add_state(lanes->each[0], state);
}

TERRACE_INLINE void prefetch_step(const std::byte* from) {
#pragma GCC unroll 8
  for (size_t at = 0; at < kStep; at += kLineBytes) __builtin_prefetch(from + at);
}

template <Store kStore>
TERRACE_INLINE void add_step(Lanes* lanes, Vector::Type by, std::byte* to, const std::byte* from,
                             size_t at) {
#pragma GCC unroll 8
  for (size_t i = 0; i < kLanes; ++i, at += Vector::kBytes) {
    lanes->each[i] = Vector::fold(lanes->each[i], by, take<kStore>(to, from, at));
  }
}

TERRACE_INLINE uint32_t end(const Lanes& lanes) {
  const Vector::Type by = Vector::broadcast(crc32c_math::fold_by(Vector::kBytes));
  Vector::Type last = lanes.each[0];
#pragma GCC unroll 8
  for (size_t i = 1; i < kLanes; ++i) last = Vector::fold(last, by, lanes.each[i]);
  alignas(Vector::kBytes) std::byte bytes[Vector::kBytes];
  Vector::store(bytes, last);
  return add_words(bytes, sizeof(bytes), 0);
}

/// Takes the whole steps of `count` bytes. The last ones prefetch the bytes at `next`.
template <Store kStore>
TERRACE_TARGET uint32_t add_steps(std::byte* to, const std::byte* from, size_t count,
                                  uint32_t state, const std::byte* next) {
  if (count < kStep) return state;
  size_t ahead = std::min(count, kStore == Store::none ? kPrefetchAhead : kCopyPrefetchAhead);
  if (next != from + count && count <= kSmallPieceBytes) ahead = count;
  const Vector::Type by = Vector::broadcast(crc32c_math::fold_by(kStep));
  Lanes lanes;
  begin<kStore>(&lanes, to, from, state);
  for (size_t at = kStep; at + kStep <= count; at += kStep) {
    prefetch_step(at + ahead < count ? from + at + ahead : next + (at + ahead - count));
    // An ordinary store has to read its line first.
    if constexpr (kStore == Store::cached) prefetch_step(to + at + kPrefetchAhead);
    add_step<kStore>(&lanes, by, to, from, at);
  }
  return end(lanes);
}

/// A part that is folded in kSteps steps, and behind it three parts for the other instruction.
template <size_t kSteps>
struct Block {
  static constexpr size_t kWords = Vector::kWordsBesideStep;  // of each part
  static constexpr size_t kFolded = kSteps * kStep;
  static constexpr size_t kPart = kSteps * kWords * 8;
  static constexpr size_t kBytes = kFolded + 3 * kPart;

  TERRACE_INLINE void add_beside(uint64_t* states, const std::byte* from) {
#pragma GCC unroll 8
    for (size_t at = 0; at < kWords * 8; at += 8) {
      states[0] = Words::crc_of_8(states[0], Words::load(from + at));
      states[1] = Words::crc_of_8(states[1], Words::load(from + kPart + at));
      states[2] = Words::crc_of_8(states[2], Words::load(from + 2 * kPart + at));
    }
  }

  TERRACE_INLINE uint32_t add(const std::byte* from, uint32_t state) {
    const Vector::Type by = Vector::broadcast(crc32c_math::fold_by(kStep));
    const std::byte* beside = from + kFolded;
    const std::byte* ahead = from + kBytes;
    uint64_t states[3] = {};
    Lanes lanes;
    begin<Store::none>(&lanes, nullptr, from, state);
    add_beside(states, beside);
    for (size_t at = kStep; at < kFolded; at += kStep) {
      beside += kWords * 8;
      // The next block, in the order of its addresses, into the second cache.
#pragma GCC unroll 8
      for (size_t line = 0; line < kBytes / kSteps; line += kLineBytes)
        __builtin_prefetch(ahead + line, 0, 2);
      ahead += kBytes / kSteps;
      add_step<Store::none>(&lanes, by, nullptr, from, at);
      add_beside(states, beside);
    }
    return Words::advance(end(lanes), crc32c_math::advance_by(3 * kPart)) ^
           Words::advance(states[0], crc32c_math::advance_by(2 * kPart)) ^
           Words::advance(states[1], crc32c_math::advance_by(kPart)) ^
           static_cast<uint32_t>(states[2]);
  }
};

TERRACE_TARGET uint32_t sum(const std::byte* from, size_t count, uint32_t state) {
  state = add_steps<Store::none>(nullptr, from, count, state, from + count);
  return add_words(from + count / kStep * kStep, count % kStep, state);
}

TERRACE_TARGET uint32_t sum_mixed(const std::byte* from, size_t count, uint32_t state) {
  using Large = Block<128>;
  using Small = Block<16>;
  for (; count >= Large::kBytes; from += Large::kBytes, count -= Large::kBytes) {
    state = Large::add(from, state);
  }
  for (; count >= Small::kBytes; from += Small::kBytes, count -= Small::kBytes) {
    state = Small::add(from, state);
  }
  return sum(from, count, state);
}

/// Reads the CRC of the ends from the copy, because another thread may change the source.
TERRACE_TARGET uint32_t copy(std::byte* to, const std::byte* from, size_t count, uint32_t state,
                             bool streaming, const std::byte* next) {
  const auto copy_plainly = [&](size_t bytes) {
    std::memcpy(to, from, bytes);
    state = sum(to, bytes, state);
    to += bytes;
    from += bytes;
    count -= bytes;
  };
  if (streaming) copy_plainly(std::min(count, -reinterpret_cast<uintptr_t>(to) % kLineBytes));
  const size_t whole = count / kStep * kStep;
  state = streaming ? add_steps<Store::streaming>(to, from, whole, state, next)
                    : add_steps<Store::cached>(to, from, whole, state, next);
  to += whole;
  from += whole;
  count -= whole;
  copy_plainly(count);
  if (streaming) Words::end_streaming();
  return state;
}
#undef TERRACE_INLINE
