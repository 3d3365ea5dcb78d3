#include "storage/shared/s3/s3_credential_source.h"

#include <algorithm>
#include <array>
#include <limits>
#include <nlohmann/json.hpp>
#include <optional>
#include <string_view>
#include <utility>

#include "base/system/text_file.h"
#include "base/system/token_file.h"
#include "storage/shared/s3/s3_xml.h"

namespace terrace {
namespace {

constexpr size_t kCredentialsFileBytesMax = size_t{1} << 20;
constexpr size_t kAnswerBytesMax = size_t{256} << 10;
constexpr Nanos kFilePeriod = seconds(30);    // other programs replace the keys in it
constexpr Nanos kRenewEarly = seconds(300);   // before the end, so that a lender may fail meanwhile
constexpr Nanos kRetryPeriod = seconds(10);   // after a failed renewal, while the old ones are good
constexpr Nanos kAnswerTimeout = seconds(5);  // of a lender
constexpr Nanos kNever{std::numeric_limits<Nanos::rep>::max()};

/// A token for a header or a form. kUnavailable.
StatusOr<std::string> token_of(const char* variable, const std::string& path) {
  StatusOr<std::string> token = read_token_file(path);
  if (token.ok()) return token;
  return error(StatusCode::kUnavailable, std::string(variable) + ": " + token.status().message());
}

Status refusal(const std::string& lender, int status, const std::string& why) {
  const bool refused = status / 100 == 4 && status != 429 && status != 408;
  return error(refused ? StatusCode::kPermissionDenied : StatusCode::kUnavailable,
               lender + " lends no credentials: " + std::to_string(status) + " " + why);
}

bool complete(const S3Credentials& keys) {
  return !keys.access_key.empty() && !keys.secret_key.empty() && is_header_value(keys.access_key) &&
         is_header_value(keys.secret_key) && is_header_value(keys.session_token);
}

/// The time from now to "2026-11-27T05:47:03Z". nullopt: not a time, or it has passed.
std::optional<Nanos> time_until(const std::string& expiration) {
  const int64_t at_ms = parse_s3_time(expiration);
  const int64_t left_ms = at_ms - unix_seconds() * 1000;
  if (at_ms < 0 || left_ms <= 0) return std::nullopt;
  return milliseconds(std::min<int64_t>(left_ms, int64_t{86'400'000} * 365));
}
}  // namespace

Status check_agent_url(const std::string& url) {
  constexpr std::string_view kHttp = "http://";
  if (url.starts_with("https://")) return ok_status();
  // The agents of ECS and EKS have these addresses on every host.
  constexpr std::array<std::string_view, 6> kHosts = {
      "localhost", "127.0.0.1", "[::1]", "169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"};
  if (url.starts_with(kHttp)) {
    std::string_view rest = std::string_view(url).substr(kHttp.size());
    rest = rest.substr(0, rest.find_first_of("/?#"));
    const bool known = std::any_of(kHosts.begin(), kHosts.end(), [&](std::string_view host) {
      const bool named = rest == host || rest.starts_with(std::string(host) + ":");
      return named && rest.find('@') == std::string_view::npos;  // else it is a user's name
    });
    if (known) return ok_status();
  }
  return error(StatusCode::kInvalidArgument,
               "AWS_CONTAINER_CREDENTIALS_FULL_URI=" + url +
                   ": https://, or http:// to this host or an agent of ECS or EKS");
}

S3CredentialSource::Kind S3CredentialSource::kind_of(const S3Config& config) {
  if (!config.credentials_file.empty()) return Kind::file;
  if (complete(config.environment)) return Kind::environment;
  if (config.lenders.has_role()) return Kind::role;
  return config.lenders.agent_url.empty() ? Kind::none : Kind::agent;
}

/// shared_s3_ca_file is for servers of the operator, so not for the STS of AWS.
S3CredentialSource::S3CredentialSource(const S3Config& config, const Clock* clock)
    : config_(config),
      kind_(kind_of(config)),
      clock_(clock),
      http_(config.lenders.sts_url.empty() ? "" : config.ca_file) {
  if (kind_ == Kind::environment) keep({config.environment, kNever});
}

Status S3CredentialSource::check() {
  if (kind_ == Kind::file) return read_file();
  if (kind_ == Kind::agent) return check_agent_url(config_.lenders.agent_url);
  if (kind_ != Kind::none) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "shared_s3 needs shared_s3_credentials_file, or in the environment "
               "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AWS_ROLE_ARN and "
               "AWS_WEB_IDENTITY_TOKEN_FILE, or AWS_CONTAINER_CREDENTIALS_FULL_URI");
}

/// Renews them early: 5 minutes, or half of a shorter lifetime.
void S3CredentialSource::keep(Loan loan) {
  const std::lock_guard lock(mutex_);
  keys_ = std::move(loan.keys);
  if (loan.lifetime == kNever) {
    renew_at_ = expire_at_ = kNever;
    return;
  }
  expire_at_ = clock_->now() + loan.lifetime;
  renew_at_ = expire_at_ - std::min(kRenewEarly, loan.lifetime / 2);
}

Status S3CredentialSource::read_file() {
  const std::string name = "shared_s3_credentials_file " + config_.credentials_file;
  // Comments and other profiles may be in any encoding.
  const StatusOr<std::string> text =
      read_text_file(config_.credentials_file, kCredentialsFileBytesMax, BadLines::keep);
  if (!text.ok()) {
    return error(text.status().code(), "shared_s3_credentials_file " + text.status().message());
  }
  StatusOr<S3Credentials> read = parse_s3_credentials(*text, config_.profile);
  if (!read.ok()) return error(read.status().code(), name + ": " + read.status().message());
  keep({*std::move(read), kNever});
  const std::lock_guard lock(mutex_);
  renew_at_ = clock_->now() + kFilePeriod;
  return ok_status();
}

StatusOr<HttpAnswer> S3CredentialSource::ask(HttpRequest request, Nanos until) {
  request.text_max = kAnswerBytesMax;
  request.timeout = std::clamp<Nanos>(until - clock_->now(), milliseconds(1), kAnswerTimeout);
  request.patience = request.timeout;
  StatusOr<HttpAnswer> answer = http_.send(request);
  if (answer.ok()) return answer;
  const std::string url = request.url.substr(0, request.url.find('?'));
  return error(StatusCode::kUnavailable,
               "credentials from " + url + ": " + answer.status().message());
}

StatusOr<S3CredentialSource::Loan> S3CredentialSource::ask_sts(Nanos until) {
  const S3Lenders& from = config_.lenders;
  TERRACE_ASSIGN_OR_RETURN(const std::string token,
                           token_of("AWS_WEB_IDENTITY_TOKEN_FILE", from.role_token_file));
  const std::string& region = from.role_region.empty() ? config_.region : from.role_region;
  std::string form = "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=" +
                     s3_encode(from.role_arn, false) + "&RoleSessionName=" +
                     s3_encode(from.role_session.empty() ? "terrace" : from.role_session, false) +
                     "&WebIdentityToken=" + s3_encode(token, false);
  const iovec body{form.data(), form.size()};
  HttpRequest request;
  request.method = "POST";
  request.url = from.sts_url.empty() ? "https://sts." + region + ".amazonaws.com/" : from.sts_url;
  request.headers = {"content-type: application/x-www-form-urlencoded"};
  request.body = {&body, 1};
  TERRACE_ASSIGN_OR_RETURN(const HttpAnswer answer, ask(request, until));
  if (answer.status != 200) {
    const auto code = parse_s3_field(answer.text, "ErrorResponse", "Error/Code");
    return refusal("STS", answer.status, code.ok() ? *code : "");
  }
  const auto field = [&](const std::string& name) {
    return parse_s3_field(answer.text, "AssumeRoleWithWebIdentityResponse",
                          "AssumeRoleWithWebIdentityResult/Credentials/" + name);
  };
  Loan loan;
  TERRACE_ASSIGN_OR_RETURN(loan.keys.access_key, field("AccessKeyId"));
  TERRACE_ASSIGN_OR_RETURN(loan.keys.secret_key, field("SecretAccessKey"));
  TERRACE_ASSIGN_OR_RETURN(loan.keys.session_token, field("SessionToken"));
  TERRACE_ASSIGN_OR_RETURN(const std::string expiration, field("Expiration"));
  const std::optional<Nanos> lifetime = time_until(expiration);
  if (!lifetime || !complete(loan.keys))
    return refusal("STS", answer.status, "expired, or no keys");
  loan.lifetime = *lifetime;
  return loan;
}

StatusOr<S3CredentialSource::Loan> S3CredentialSource::ask_agent(Nanos until) {
  const S3Lenders& from = config_.lenders;
  std::string token = from.agent_token;
  if (!from.agent_token_file.empty()) {
    TERRACE_ASSIGN_OR_RETURN(
        token, token_of("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", from.agent_token_file));
  }
  HttpRequest request;
  request.method = "GET";
  request.url = from.agent_url;
  if (!token.empty()) request.headers = {"authorization: " + token};
  TERRACE_ASSIGN_OR_RETURN(const HttpAnswer answer, ask(request, until));
  if (answer.status != 200) return refusal("the agent", answer.status, "");
  const auto document = nlohmann::json::parse(answer.text, nullptr, false);
  const auto field = [&](const char* name) {
    const bool there =
        document.is_object() && document.contains(name) && document[name].is_string();
    return there ? document[name].get<std::string>() : std::string();
  };
  Loan loan{{field("AccessKeyId"), field("SecretAccessKey"), field("Token")}, kNever};
  const std::string expiration = field("Expiration");
  const std::optional<Nanos> lifetime = time_until(expiration);
  if (!complete(loan.keys) || (!lifetime && !expiration.empty())) {
    return refusal("the agent", answer.status, "expired, or no keys");
  }
  if (lifetime) loan.lifetime = *lifetime;
  return loan;
}

Status S3CredentialSource::renew_now(Nanos until) {
  if (kind_ == Kind::file) return read_file();
  StatusOr<Loan> loan = kind_ == Kind::role ? ask_sts(until) : ask_agent(until);
  if (!loan.ok()) return loan.status();
  keep(*std::move(loan));
  return ok_status();
}

StatusOr<S3Credentials> S3CredentialSource::get(Nanos until) {
  const auto present = [this](bool early) -> std::optional<S3Credentials> {
    const std::lock_guard lock(mutex_);
    if (clock_->now() >= (early ? renew_at_ : expire_at_)) return std::nullopt;
    return keys_;
  };
  if (auto keys = present(true)) return *std::move(keys);
  std::unique_lock renewal(renewal_, std::try_to_lock);
  if (!renewal) {  // another thread renews them: wait for it only if the present ones are useless
    if (auto keys = present(false)) return *std::move(keys);
    renewal.lock();
    if (auto keys = present(true)) return *std::move(keys);
  }
  const Status renewed = renew_now(until);
  if (renewed.ok()) {
    log_.over();
    const std::lock_guard lock(mutex_);
    return keys_;
  }
  auto keys = present(false);
  if (!keys) return renewed;
  log_.warning("event=s3_credentials error=\"{}\"", renewed);
  const std::lock_guard lock(mutex_);
  renew_at_ = clock_->now() + kRetryPeriod;
  return *std::move(keys);
}

bool S3CredentialSource::renew() {
  if (kind_ == Kind::environment) return false;
  const std::lock_guard lock(mutex_);
  renew_at_ = Nanos(0);
  if (kind_ != Kind::file) expire_at_ = Nanos(0);
  return true;
}
}  // namespace terrace
